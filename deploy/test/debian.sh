#!/usr/bin/env bash
# Follows docs/install-debian.md on hosts that are containers with systemd, with the commands as they stand on the page: all but
# those of the watchdog device. Needs docker and root. KEEP=1 leaves the containers.
set -euo pipefail
cd "$(dirname "$0")/../.."

topic=debian manual=docs/install-debian.md
# shellcheck source=deploy/test/hosts.sh
. deploy/test/hosts.sh

install() {
    docker cp "$scratch/pgha_$2.deb" "$name-$1:/tmp/pgha_$2.deb" >/dev/null
    on "$1" "cd /tmp && export DEBIAN_FRONTEND=noninteractive && $(page 'apt install' | sed "s/^apt install/apt-get install -y -q/; s/_\*/_$2/")" \
        >"$scratch/$1.log" 2>&1 || fail "$1: $(tail -5 "$scratch/$1.log")"
}

sql() { on "$1" "PGPASSWORD=$password psql -h $subnet.${1#db} -p 5432 -U postgres -qAtc \"$2\""; }
main_pid() { on "$1" 'systemctl show --property MainPID --value pgha'; }
postmaster() { on "$1" 'head -1 /var/lib/pgha/postgres/postmaster.pid'; }

# The running program is the one that is installed, and not the file that an upgrade has replaced. Root of a container may not
# look at processes of others.
runs_new() {
    local tries
    for tries in {1..60}; do
        [ "$(on "$1" "su postgres -c 'readlink /proc/$(main_pid "$1")/exe'")" = /usr/bin/pgha ] && return
        sleep 1
    done
    fail "$1 runs the old program after $tries s"
}

upgrade() {
    local host=$1 pid
    pid=$(main_pid "$host")
    install "$host" 2
    runs_new "$host"
    [ "$(main_pid "$host")" = "$pid" ] || fail "systemd has restarted the service on $host"
    on db1 'pgha-ctl wait' >/dev/null
}

start_hosts
say "installing the package, with Debian's postgresql"
everywhere install 1
on db1 'systemctl is-active --quiet pgha' && fail "the service runs before setup"
on db1 'systemctl is-active --quiet postgresql@15-main' || fail "Debian's cluster main is not there: this test needs it"

say "setting the members up"
# A busy machine keeps a member waiting for longer than the lease lasts by default.
on db1 "$(page 'pgha setup') --yes --initial lease_ms=6000" | tee "$scratch/shown"
for host in db2 db3; do
    on db1 "$(page 'cat /var/lib/pgha/secret')" | on "$host" "$(grep "^pgha setup .*--name $host " "$scratch/shown")" >/dev/null
done
on db1 'pgha-ctl wait && pgha-ctl status'
first=$(primary)
password=$(on "$first" 'cat /var/lib/pgha/superuser.password')
sql db2 'create table t(i int); insert into t values (1)'
typed db1 "$(page 'pgha-ctl settings set sync.mode')"

say "encrypting"
issue() {
    openssl req -x509 -newkey rsa:2048 -nodes -days 90 -subj /CN=db -addext subjectAltName=DNS:db1,DNS:db2,DNS:db3 \
        -keyout "$scratch/db.key" -out "$scratch/db.crt" 2>/dev/null
}
issue
certificate() {
    on "$1" 'cat >/etc/ssl/db.crt' <"$scratch/db.crt"
    on "$1" 'cat >/etc/ssl/private/db.key' <"$scratch/db.key"
    typed "$1" "$(block 'Enable TLS')"
}
everywhere certificate
typed db1 "$(block 'Enable TLS' 2)"
typed db1 "$(block 'Enable TLS' 4)"
connects() { on db1 "PGPASSWORD=$password psql 'host=$1 user=postgres sslrootcert=/etc/ssl/db.crt sslmode=$2' -c SELECT" >/dev/null 2>&1; }
soon connects db2 verify-full
soon fails connects db2 disable
say "renewing the certificate, without a reload"
issue
everywhere certificate
soon connects db2 verify-full

say "backups and notifications"
backups() {
    typed "$1" "$(block 'Set up backups')"
    on "$1" 'install -o postgres -m 600 /dev/stdin /etc/pgha/notify.yml' <<<'- script: /bin/true'
}
everywhere backups
typed db1 "$(block 'Restart the sidecar')"
typed db1 "$(block 'Set up backups' 2)"
soon on db1 'pgha-ctl backup list | grep " full "'

say "trying it"
first=$(primary)
typed db1 "$(block 'Test the cluster')"
cat "$scratch/db1.log"
[ "$(primary)" != "$first" ] || fail "$first is still the primary"

say "the commands of the service"
first=$(primary)
for order in status reload restart; do typed "$first" "$(quoted "systemctl $order pgha")"; done
on db1 'pgha-ctl wait' >/dev/null
[ "$(primary)" != "$first" ] || fail "$first did not hand over"
first=$(primary)

replicas=()
for host in "${hosts[@]}"; do [ "$host" = "$first" ] || replicas+=("$host"); done
host=${replicas[0]}
say "freezing the sidecar of $host, until systemd replaces it"
pid=$(main_pid "$host") before=$(postmaster "$host")
on "$host" 'systemctl kill --kill-who=main --signal=STOP pgha'
on "$host" "timeout 60 sh -c 'until systemctl is-active --quiet pgha && test \$(systemctl show --property MainPID --value pgha) != $pid; do sleep 1; done'" ||
    fail "the frozen sidecar of $host stays"
on db1 'pgha-ctl wait' >/dev/null
[ "$(postmaster "$host")" = "$before" ] || fail "PostgreSQL of $host ended with its sidecar"

say "upgrading the replicas ${replicas[*]}, each with a session that goes on"
for host in "${replicas[@]}"; do
    before=$(postmaster "$host")
    on "$host" 'su postgres -c "psql -h /var/lib/pgha/run -p 5433 -Atc \"select pg_sleep(10), 42\""' >"$scratch/session" &
    session=$!
    upgrade "$host"
    wait "$session" || fail "a session on $host ended with the upgrade"
    grep -q 42 "$scratch/session"
    [ "$(postmaster "$host")" = "$before" ] || fail "PostgreSQL of $host was restarted"
done
[ "$(primary)" = "$first" ] || fail "the upgrade of replicas changed the primary"
say "upgrading the primary $first"
upgrade "$first"
[ "$(primary)" != "$first" ] || fail "$first did not hand over"

host=${replicas[0]}
[ "$(primary)" = "$host" ] && host=${replicas[1]}
say "removing the package from $host, and installing it again"
on "$host" 'apt-get remove -y -q pgha' >/dev/null 2>&1
on "$host" 'test -s /var/lib/pgha/postgres/PG_VERSION && test -s /etc/pgha/pgha.yml' || fail "the removal took data along"
on "$host" 'pgrep -x postgres' && fail "PostgreSQL still runs on $host"
sql "$(primary)" 'insert into t values (2)'
install "$host" 2
on db1 'pgha-ctl wait' >/dev/null
[ "$(sql "$host" 'select count(*) from t')" = 2 ]

say "the proxy on an application's host, with a transaction that outlasts its upgrade and a switchover"
start_host db4
install db4 1
on db4 'systemctl stop postgresql@15-main'
typed db4 "$(sed -n '/sudo.* .*pgha-proxy$/{s/sudo //;s/--keep-sessions/& --replay/;p}' docs/connect.md)"
soon on db4 'journalctl --unit pgha-proxy | grep -q "keeping sessions"'
on db4 "PGPASSWORD=$password psql -h localhost -U postgres -qAt -v ON_ERROR_STOP=1 -c begin -c 'select count(*) from t' \
    -c '\! touch /run/begun; until test -e /run/go; do sleep 0.2; done' \
    -c 'update t set i = i + 20' -c commit -c 'select sum(i) from t'" >"$scratch/session" &
session=$!
soon on db4 'test -e /run/begun'
install db4 2
[ "$(on db4 'pgrep --count --exact pgha')" = 2 ] || fail "the upgrade did not start a second proxy"
on db4 'echo OPTIONS=--wrong >>/etc/default/pgha-proxy; ! systemctl reload pgha-proxy' 2>/dev/null || fail "a reload hid its error"
on db1 'pgha-ctl switchover --yes && pgha-ctl wait' >/dev/null
on db4 'touch /run/go'
wait "$session" || fail "the session has ended"
grep -qx 43 "$scratch/session"
# shellcheck disable=SC2016 # the host's shell expands them
soon on db4 '[ "$(pgrep --exact pgha)" = "$(systemctl show --property MainPID --value pgha-proxy)" ]'
on db4 "PGPASSWORD=$password psql -h localhost -U postgres -c SELECT" >/dev/null
on db4 'systemctl disable --now pgha-proxy && ! pgrep --exact pgha && systemctl start postgresql@15-main'

say "one more member"
typed db1 "$(page 'pgha-ctl member add')"
on db1 'cat /var/lib/pgha/secret' | on db4 "$(grep -o 'pgha setup .*-file -' "$scratch/db1.log")" >/dev/null
on db1 'pgha-ctl wait && pgha-ctl status'
[ "$(sql db4 'select count(*) from t')" = 2 ]

say "removing db3 for ever"
typed db1 "$(block Uninstall)"
typed db3 "$(block Uninstall 2)"
typed db3 "$(quoted 'apt purge')"
on db3 'test -s /var/lib/pgha/postgres/PG_VERSION && test ! -e /etc/pgha/pgha.yml' || fail "a purge leaves the data, and no configuration"
typed db3 "$(block Uninstall 3)"
on db3 'su postgres -c "psql -c SELECT"' >/dev/null 2>&1 || fail "Debian's own cluster does not answer"
on db1 'pgha-ctl wait && pgha-ctl status'
say "passed"

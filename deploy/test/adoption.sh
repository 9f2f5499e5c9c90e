#!/usr/bin/env bash
# Adopts a Debian server by the commands of docs/adopting.md. It has pg_cron, its own certificate, a dump job and an exporter, which
# must keep working through a failover, a package upgrade and a reboot of all hosts. Needs docker and root.
set -euo pipefail
cd "$(dirname "$0")/../.."

topic=adoption manual=docs/adopting.md
# shellcheck source=deploy/test/hosts.sh
. deploy/test/hosts.sh

client="psql -XqAt 'host=db1 user=postgres password=old sslmode=verify-full sslrootcert=/etc/ssl/db.crt connect_timeout=5'"

copy() { docker cp "$2" "$name-$1:$3" >/dev/null; }
packages_on() {
    on "$1" "DEBIAN_FRONTEND=noninteractive apt-get install -y -q $2" >"$scratch/$1.log" 2>&1 || fail "$1: $(tail -5 "$scratch/$1.log")"
}
prepare() {
    copy "$1" "$scratch/pgha_1.deb" /tmp/pgha.deb
    packages_on "$1" /tmp/pgha.deb
    packages_on "$1" '--no-install-recommends postgresql-15-cron'
    copy "$1" "$scratch/db.crt" /etc/ssl/db.crt
    on "$1" 'install -o postgres -m 600 /dev/stdin /etc/ssl/db.key' <"$scratch/db.key"
}
sql() { on db1 "$client -c \"$1\""; }
ticks_exceed() { [ "$(sql 'SELECT count(*) FROM ticks')" -gt "$1" ]; }
is_exported() { on db1 'exec 3<>/dev/tcp/127.0.0.1/9187; printf "GET /metrics HTTP/1.0\r\n\r\n" >&3; grep -x "pg_up 1" <&3' >/dev/null; }

everything_works() {
    soon sql "DO 'BEGIN INSERT INTO notes VALUES (1); END'"
    on db1 'pgha-ctl wait --timeout 120' >/dev/null
    on db1 'rm -rf /var/backups/postgresql/15-main; systemctl start pg_dump@15-main; test -s /var/backups/postgresql/15-main/*/postgres.dump' ||
        fail "the dump job: $(on db1 'journalctl --unit pg_dump@15-main --lines 10')"
    soon is_exported
    soon on db1 'pg_lsclusters | grep -q online'
    on db1 'pg_dropcluster 15 main' 2>/dev/null && fail "pg_dropcluster has deleted a running server"
    on db1 "su postgres -c \"psql -qc \\\"DO 'BEGIN RAISE LOG ''step $1''; END'\\\"\" 2>/dev/null; grep -q 'LOG:  step $1' /var/log/postgresql/postgresql-15-main.log" ||
        fail "the log has moved"
    local ticks
    ticks=$(sql 'SELECT count(*) FROM ticks')
    # The job runs once a minute.
    sleep 10
    soon ticks_exceed "$ticks"
}

start_hosts
say "a server with applications on db1, and the package on all hosts"
openssl req -x509 -newkey rsa:2048 -nodes -days 90 -subj /CN=db -addext subjectAltName=DNS:db1,DNS:db2,DNS:db3 \
    -keyout "$scratch/db.key" -out "$scratch/db.crt" 2>/dev/null
everywhere prepare
packages_on db1 '--no-install-recommends prometheus-postgres-exporter'
on db1 'bash -e' <<'END'
cd /etc/postgresql/15/main
cat >conf.d/site.conf <<CONF
listen_addresses = '*'
ssl_cert_file = '/etc/ssl/db.crt'
ssl_key_file = '/etc/ssl/db.key'
shared_preload_libraries = 'pg_cron'
cron.host = '/var/run/postgresql'
CONF
echo 'hostssl all all samenet scram-sha-256' >>pg_hba.conf
systemctl restart postgresql@15-main
su postgres -c 'psql -q -v ON_ERROR_STOP=1' >/dev/null <<SQL
ALTER ROLE postgres PASSWORD 'old';
CREATE ROLE prometheus LOGIN IN ROLE pg_monitor;
CREATE TABLE notes (n int);
CREATE TABLE ticks (at timestamptz);
CREATE EXTENSION pg_cron;
SELECT cron.schedule('* * * * *', 'INSERT INTO ticks VALUES (now())');
SQL
echo "DATA_SOURCE_NAME='user=prometheus host=/run/postgresql dbname=postgres'" >>/etc/default/prometheus-postgres-exporter
systemctl reset-failed
systemctl restart prometheus-postgres-exporter
systemctl enable --quiet pg_dump@15-main.timer
END

say "the preview"
on db1 "$(page 'pgha setup --dry-run')" | tee "$scratch/shown"
for affected in 'cron.job 1' pg_dump@15-main.timer; do grep -q "$affected" "$scratch/shown" || fail "the preview omits $affected"; done
grep -q ssl_cert_file "$scratch/shown" && fail "the preview says that the certificate changes"

say "adopting"
# A busy machine keeps a member waiting for longer than the lease lasts by default.
on db2 "$(page 'pgha setup --name db2') --yes --initial lease_ms=6000" >"$scratch/shown"
set_up() { on db2 'cat /var/lib/pgha/secret' | on "$1" "$(grep "^pgha setup .*--name $1 " "$scratch/shown")" >/dev/null; }
set_up db3
on db3 "until test -e /run/done; do $client -c 'INSERT INTO notes VALUES (0)' 2>/dev/null && date +%s%3N; sleep 0.05; done" >"$scratch/commits" &
writer=$!
set_up db1
on db1 'pgha-ctl wait --timeout 120' >/dev/null
on db3 'touch /run/done'
wait "$writer"
say "downtime: $(awk 'NR > 1 && $1 - last > most { most = $1 - last } { last = $1 } END { print most }' "$scratch/commits") ms"
set_up db1
everything_works adoption

say "a failover"
# A sidecar that systemd restarts within the lease may continue as primary.
on db1 'systemctl kill --signal=KILL pgha; systemctl stop pgha' 2>/dev/null
on db2 'pgha-ctl wait primary --not db1 --timeout 120' >/dev/null
on db1 'systemctl start pgha'
everything_works failover

say "a package upgrade"
(cd "$scratch" && apt-get download -q postgresql-15 postgresql-client-15 libpq5 && tar -cf newer.tar ./*pq5*.deb ./postgresql*.deb) >/dev/null 2>&1
upgrade() {
    on "$1" 'mkdir /tmp/newer && tar -C /tmp/newer -x' <"$scratch/newer.tar"
    packages_on "$1" '--reinstall /tmp/newer/*.deb'
}
everywhere upgrade
everything_works upgrade

say "a reboot of all hosts"
docker restart --time 100 "${hosts[@]/#/$name-}" >/dev/null
everything_works reboot
on db1 'pgha-ctl doctor'
say "passed"

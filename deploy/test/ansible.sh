#!/usr/bin/env bash
# Forms a cluster with the playbook, and runs it again. Needs docker, root and Debian's package `ansible`.
set -euo pipefail
cd "$(dirname "$0")/../.."

topic=ansible manual=
# shellcheck source=deploy/test/hosts.sh
. deploy/test/hosts.sh

python() { on "$1" 'apt-get install -y -q --no-install-recommends python3 python3-apt' >/dev/null 2>&1; }
play() {
    LC_ALL=C.UTF-8 ansible-playbook --inventory "$scratch/inventory" --extra-vars "@$scratch/variables" deploy/ansible/pgha.yml \
        </dev/null 2>&1 | cat >"$scratch/played" || fail "$(tail -20 "$scratch/played")"
}
sidecars() { for host in "${hosts[@]}"; do on "$host" 'systemctl show --property MainPID pgha'; done; }

start_hosts
everywhere python
{
    echo '[pgha]'
    for host in "${hosts[@]}"; do echo "$host ansible_host=$name-$host pgha_address=$subnet.${host#db}"; done
} >"$scratch/inventory"
cat >"$scratch/variables" <<END
ansible_connection: community.docker.docker
ansible_become: false
pgha_package: $scratch/pgha_1.deb
pgha_secret: "$("${CARGO_TARGET_DIR:-target}/debug/pgha" secret new)"
pgha_flags: [--initial, lease_ms=6000]
END

say "the first run"
play
on db2 'su postgres -c "psql -c SELECT"' >/dev/null 2>&1 || fail "the standard socket does not answer"
before=$(sidecars)
say "the second run"
play
[ "$(grep -c ' changed=0 ' "$scratch/played")" = 3 ] || fail "$(cat "$scratch/played")"
[ "$(sidecars)" = "$before" ] || fail "a sidecar was restarted"
say "passed"

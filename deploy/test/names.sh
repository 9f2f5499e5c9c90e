#!/usr/bin/env bash
# Starts the image with the names of deploy/compose/README.md: nodes of PostDock, and containers of docker-pgrepl. The image is the
# argument, or pgha/postgres.
set -euo pipefail
image=${1:-pgha/postgres}
project=pgha-names-$$
files=$(mktemp -d)
# A busy machine keeps a member waiting for longer than the lease lasts by default.
initial=lease_ms=6000

compose() { docker compose --project-name "$project" --file "$files/compose.yaml" "$@"; }
cleanup() {
    compose down --volumes --timeout 3 >/dev/null 2>&1 || true
    docker rm --force --volumes "$project-1" "$project-2" "$project-3" >/dev/null 2>&1 || true
    docker volume rm "$project-2" "$project-3" >/dev/null 2>&1 || true
    rm -rf "$files"
}
trap cleanup EXIT

fail() {
    echo "FAILED: $*" >&2
    compose logs --tail 20 2>/dev/null | grep -v ' LOG: ' >&2 || true
    for container in "$project"-{1..3}; do docker logs --tail 20 "$container" 2>&1 | grep -v ' LOG: ' >&2 || true; done
    exit 1
}
section() { echo "-- $* (after $SECONDS s)"; }
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$3\", found \"$2\""; }
# Runs a command until it succeeds.
soon() {
    local end=$((SECONDS + 180))
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || fail "in vain: $*"
        sleep 1
    done
}
on() { compose exec -T "$@"; }
# What a member knows of the cluster, by its key.
known() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p" | head -1; }

section "nodes of PostDock, from files as people save them"
printf 'REPLICATION_PASSWORD="shared by all"\r\nNODE_PRIORITY=100 \r\nSSH_ENABLE=1\r\n' >"$files/common.env"
cat >"$files/compose.yaml" <<YAML
x-node: &node
  image: $image
  pull_policy: never
  env_file: common.env
services:
  pgmaster:
    <<: *node
    environment:
      NODE_ID: 1
      NODE_NAME: node1
      CLUSTER_NODE_NETWORK_NAME: pgmaster
      PARTNER_NODES: "pgmaster, pgslave1 ,gone"
      REPLICATION_PRIMARY_HOST: pgmaster
      POSTGRES_USER: app
      POSTGRES_PASSWORD: secret
      POSTGRES_DB: shop
      CONFIGS_DELIMITER_SYMBOL: ;
      CONFIGS: "listen_addresses:'*' ; work_mem : 5MB;wal_keep_segments:10"
      PGHA_INITIAL: $initial
  pgslave1:
    <<: *node
    environment:
      NODE_NAME: node2
      CLUSTER_NODE_NETWORK_NAME: pgslave1
      PARTNER_NODES: "pgmaster,pgslave1,gone"
      REPLICATION_PRIMARY_HOST: pgmaster
      NODE_PRIORITY: 200
  pgslave2:
    <<: *node
    environment:
      NODE_NAME: node3
      CLUSTER_NODE_NETWORK_NAME: pgslave2
      REPLICATION_PRIMARY_HOST: pgslave1
  pgpool:
    <<: *node
    environment:
      BACKENDS: "0:pgmaster:5432:1:/var/lib/postgresql/data:ALLOW_TO_FAILOVER,1:pgslave1::::"
      DB_USERS: app:secret
      REQUIRE_MIN_BACKENDS: 3
YAML
compose up --detach --quiet-pull 2>/dev/null || fail "docker compose up"
soon on pgmaster pgha-ctl wait
id=$(on pgmaster pgha-ctl --output json status | known cluster_id)
tags() { [[ "$(on pgmaster pgha-ctl member list | grep "^$1 ")" == *"$2"* ]]; }
soon tags node2 priority=200
soon tags node3 replicate_from=node2
expect "parameters" "$(on pgmaster gosu postgres psql -qAt -c "SELECT current_setting('work_mem') || current_setting('wal_keep_size')")" 5MB160MB
expect "a login as REPLICATION_USER" \
    "$(on -e 'PGPASSWORD=shared by all' pgpool psql -qAt -h 127.0.0.1 -U replication_user replication_db -c 'SELECT pg_is_in_recovery()')" f
expect "lines about SSH_ENABLE" "$(compose logs pgmaster | grep -c 'SSH_ENABLE has no effect')" 1
for probe in cluster/healthcheck/is_major_master.sh pgpool/has_write_node.sh pgpool/has_enough_backends.sh; do
    on pgpool "/usr/local/bin/$probe" >/dev/null || fail "$probe"
done
! on pgpool /usr/local/bin/pgpool/has_enough_backends.sh 4 >/dev/null || fail "four servers are not there"
[[ "$(on pgmaster gosu postgres repmgr cluster show)" == *node3* ]] || fail "repmgr cluster show"

section "the first node loses its volume, and forms no second cluster"
on pgmaster gosu postgres psql -q -c 'CREATE TABLE kept ()' shop
compose rm --stop --force --volumes pgmaster >/dev/null 2>&1
compose up --detach pgmaster 2>/dev/null
soon on pgmaster pgha-ctl wait
expect "cluster" "$(on pgmaster pgha-ctl --output json status | known cluster_id)" "$id"
expect "tables" "$(on pgmaster gosu postgres psql -qAt -c 'SELECT relname FROM pg_stat_user_tables' shop)" kept

section "the first node alone waits for its partners"
compose down --volumes --timeout 3 >/dev/null 2>&1
compose up --detach pgmaster 2>/dev/null
says() { [[ "$(compose logs pgmaster)" == *"unreachable to rule out an existing cluster: pgslave1:7400, gone:7400"* ]]; }
soon says
! on pgmaster test -e /var/lib/postgresql/data/member-1/postgres || fail "it has made data"
compose down --volumes --timeout 3 >/dev/null 2>&1

section "containers of docker-pgrepl"
start() { docker run --detach --pull never --name "$project-$1" -e PGREPL_TOKEN=shared "${@:2}" "$image" >/dev/null; }
in_one() { docker exec "$project-$1" "${@:2}"; }
start 1 -e PGREPL_ROLE=PRIMARY -e "PGHA_INITIAL=$initial"
for number in 2 3; do
    start "$number" --link "$project-1:postgres" -e PGREPL_ROLE=STANDBY -v "$project-$number:/var/lib/postgresql/data"
done
soon in_one 1 pgha-ctl wait
leads() { [ "$(docker exec "$project-$1" gosu postgres psql -qAt -c 'SELECT pg_is_in_recovery()')" = f ]; }
in_one 1 gosu postgres pg_ctl status >/dev/null || fail "pg_ctl status"
! in_one 1 gosu postgres pg_ctl promote 2>/dev/null || fail "a primary was promoted"
! in_one 1 gosu postgres pg_ctl restart 2>/dev/null || fail "pg_ctl restart is not refused"

section "pg_ctl promote"
in_one 2 gosu postgres pg_ctl promote >/dev/null 2>&1 || fail "pg_ctl promote"
leads 2 || fail "the standby was not promoted"

section "a changed PGREPL_ROLE"
soon in_one 1 pgha-ctl wait
docker rm --force "$project-3" >/dev/null
start 3 --link "$project-1:postgres" -e PGREPL_ROLE=PRIMARY -v "$project-3:/var/lib/postgresql/data"
soon leads 3
soon in_one 1 pgha-ctl wait
in_one 2 gosu postgres pg_ctl promote >/dev/null 2>&1 || fail "pg_ctl promote"
docker restart "$project-3" >/dev/null
soon in_one 3 pgha-ctl wait
sleep 5
leads 2 || fail "a role that did not change asks for a switchover again"

section "without a quorum pg_ctl promote refuses"
# Docker runs no command in a container that is linked to one that has ended.
docker pause "$project-1" "$project-2" >/dev/null
refuses() { [[ "$(in_one 3 gosu postgres pg_ctl promote 2>&1)" == *"pgha-ctl quorum recover --confirm"* ]]; }
soon refuses
section "the names work"

#!/usr/bin/env bash
# Runs the cluster of deploy/compose/compose.yaml: a primary is killed, all go down and come back, replicas come and go.
# The image pgha/postgres has to be there.
set -euo pipefail
# A busy machine keeps a member waiting for longer than the lease lasts by default.
export POSTGRES_PASSWORD=postgres PORT=15432 READ_PORT=15433 PGHA_INITIAL="member_ttl=1min;lease_ms=6000"
project=pgha-compose-$$

compose() { docker compose --project-name "$project" --file "$(dirname "$0")/../compose/compose.yaml" "$@" 2>&1; }
up() { compose up --detach --no-build --wait "$@" >/dev/null || fail "docker compose up $*"; }
cleanup() { compose down --volumes --timeout 5 >/dev/null || true; }
trap cleanup EXIT

fail() {
    echo "FAILED: $*" >&2
    compose logs --tail 20 >&2 || true
    ctl status >&2 || true
    exit 1
}
section() { echo "-- $* (after $SECONDS s)"; }
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$3\", found \"$2\""; }
ctl() { compose exec -T entry pgha-ctl "$@"; }
# As an application on this host, by one of the two ports.
sql() {
    docker run --rm --pull never --network host -e PGPASSWORD=postgres -e PGCONNECT_TIMEOUT=20 pgha/postgres \
        psql --no-psqlrc -qAt -h 127.0.0.1 -p "$1" -U postgres -c "$2"
}
healthy() { ctl wait >/dev/null || fail "the cluster is not healthy"; }
members() { ctl member list --output json | grep -o '"name": *"member-[0-9]*"' | sort -u | wc -l; }
primary() {
    for container in $(compose ps --quiet postgres); do
        [ "$(docker exec "$container" psql -U postgres -qAt -c 'SELECT pg_is_in_recovery()')" = t ] || echo "$container"
    done
}

section "three servers"
up
healthy
sql $PORT "CREATE TABLE kept AS SELECT 1 AS id"
expect "port $READ_PORT leads to a replica" "$(sql $READ_PORT 'SELECT pg_is_in_recovery()')" t

section "the primary is killed"
docker kill "$(primary)" >/dev/null
sql $PORT "INSERT INTO kept VALUES (2)"
up
healthy
expect "members" "$(members)" 3

section "all go down and come back"
compose down >/dev/null
up
healthy
expect "rows" "$(sql $PORT 'SELECT count(*) FROM kept')" 2
expect "members" "$(members)" 3

section "two replicas more, and two less"
before=$(compose ps --quiet | sort)
# From another shell, which lacks the variables of the first one.
POSTGRES_PASSWORD=another up --no-recreate --scale postgres=5
expect "containers that went on" "$(compose ps --quiet | sort | comm -12 - <(echo "$before") | wc -l)" 4
healthy
expect "members" "$(members)" 5
up --no-recreate --scale postgres=3
until [ "$(members)" = 3 ]; do
    [ "$SECONDS" -lt 600 ] || fail "dead members are still there"
    sleep 2
done
healthy
expect "rows" "$(sql $PORT 'SELECT count(*) FROM kept')" 2
section "the cluster works"

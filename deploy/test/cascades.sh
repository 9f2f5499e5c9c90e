#!/usr/bin/env bash
# Runs the cluster of deploy/compose/cascades.yaml: five servers in two branches, of which the first and a middle one are killed.
# The image is the argument, or pgha/postgres.
set -euo pipefail
image=${1:-pgha/postgres}
project=pgha-cascades-$$
files=$(mktemp -d)
export PORT=15442 READ_PORT=15443 SECOND_PORT=15444 POSTGRES_PASSWORD=secret REPLICATION_PASSWORD=shared
# A busy machine keeps a member waiting for longer than the lease lasts by default.
{
    echo "services:"
    for server in db{1..5}; do
        echo "  $server: {image: '$image', pull_policy: never, environment: {PGHA_INITIAL: lease_ms=6000}}"
    done
} >"$files/test.yaml"

compose() {
    docker compose --project-name "$project" --file "$(dirname "$0")/../compose/cascades.yaml" --file "$files/test.yaml" "$@" 2>&1
}
cleanup() {
    compose down --volumes --timeout 3 >/dev/null || true
    rm -rf "$files"
}
trap cleanup EXIT

fail() {
    echo "FAILED: $*" >&2
    compose logs --tail 20 | grep -v ' LOG: ' >&2 || true
    ctl status >&2 || true
    exit 1
}
section() { echo "-- $* (after $SECONDS s)"; }
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$3\", found \"$2\""; }
ctl() { compose exec -T db5 pgha-ctl "$@"; }
# As an application on this host, by one of the ports.
sql() {
    docker run --rm --pull never --network host -e PGPASSWORD=secret -e PGCONNECT_TIMEOUT=20 "$image" \
        psql --no-psqlrc -qAt -h 127.0.0.1 -p "$1" -U postgres -c "$2"
}
healthy() { ctl --timeout 240 wait >/dev/null || fail "the cluster is not healthy"; }
# The servers that stream from one, which its PostgreSQL knows.
streams_from() {
    compose exec -T "$1" psql -U postgres -qAt -c "SELECT string_agg(application_name, ' ' ORDER BY application_name) FROM pg_stat_replication"
}
follow() {
    local end=$((SECONDS + 120))
    until [ "$(streams_from "$1")" = "$2" ]; do
        [ "$SECONDS" -lt "$end" ] || fail "from $1 should stream $2, and does $(streams_from "$1")"
        sleep 1
    done
}

section "five servers in two branches"
compose up --detach --no-build --wait >/dev/null || fail "docker compose up"
healthy
section "healthy"
follow db1 "db2 db4"
follow db2 db3
follow db4 db5
sql $PORT "CREATE TABLE kept AS SELECT 1 AS id"
expect "port $READ_PORT leads to a replica" "$(sql $READ_PORT 'SELECT pg_is_in_recovery()')" t

section "the server in the middle of a branch is killed"
compose kill db2 >/dev/null
follow db1 "db3 db4"
compose up --detach --no-build db2 >/dev/null
follow db2 db3

section "the primary is killed"
compose kill db1 >/dev/null
sql $SECOND_PORT "INSERT INTO kept VALUES (2)"
compose up --detach --no-build db1 >/dev/null
healthy
expect "rows" "$(sql $PORT 'SELECT count(*) FROM kept')" 2

section "all go down and come back"
compose down >/dev/null
compose up --detach --no-build --wait >/dev/null || fail "docker compose up"
healthy
expect "rows" "$(sql $PORT 'SELECT count(*) FROM kept')" 2
section "the cascades work"

#!/usr/bin/env bash
# Barman in its container backs the cluster of deploy/compose/compose.yaml up, through a failover, and brings the data back.
# The image pgha/postgres has to be there; this builds pgha/barman.
set -euo pipefail
export POSTGRES_PASSWORD=postgres PORT=15434 READ_PORT=15435 PGHA_INITIAL="member_ttl=1min;lease_ms=6000;slots.barman=physical"
project=pgha-barman-$$
here=$(dirname "$0")/..

compose() { docker compose --project-name "$project" --file "$here/compose/compose.yaml" "$@" 2>&1; }
cleanup() {
    docker rm --force --volumes "$project-backup" "$project-restored" >/dev/null 2>&1 || true
    compose down --volumes --timeout 5 >/dev/null || true
}
trap cleanup EXIT
fail() {
    echo "FAILED: $*" >&2
    docker logs --tail 30 "$project-backup" >&2 || true
    exit 1
}
section() { echo "-- $* (after $SECONDS s)"; }
until_true() {
    for _ in $(seq 120); do
        "$@" >/dev/null 2>&1 && return
        sleep 1
    done
    fail "$*"
}
barman() { docker exec "$project-backup" pgha-barman "$@"; }
sql() {
    docker run --rm --pull never --network host -e PGPASSWORD=postgres -e PGCONNECT_TIMEOUT=20 pgha/postgres \
        psql --no-psqlrc -qAt -h 127.0.0.1 -p "$PORT" -U postgres -c "$1"
}
has_backup() { barman list-backups main | grep -q 'Size:'; }
has_wal() { docker exec "$project-backup" sh -c "ls /var/backups/main/wals/*/$1"; }

section "a cluster and its first backup"
docker buildx build --quiet --load --tag pgha/barman "$here/barman" >/dev/null
compose up --detach --no-build --wait >/dev/null || fail "docker compose up"
docker run --detach --pull never --name "$project-backup" --network "${project}_default" -e REPLICATION_HOST=postgres \
    -e POSTGRES_PASSWORD=postgres -e "BACKUP_SCHEDULE=0 0 0 1 1 *" pgha/barman >/dev/null
until_true has_backup
sql "CREATE TABLE kept AS SELECT 1 AS id"

section "the primary is killed"
for container in $(compose ps --quiet postgres); do
    [ "$(docker exec "$container" psql -U postgres -qAt -c 'SELECT pg_is_in_recovery()')" = t ] || docker kill "$container" >/dev/null
done
sql "INSERT INTO kept VALUES (2)"
time=$(sql "SELECT now()")
sql "DELETE FROM kept"
last=$(sql "SELECT pg_walfile_name(pg_current_wal_lsn())")
sql "SELECT pg_switch_wal()" >/dev/null
until_true has_wal "$last"

section "the data comes back"
barman recover --target-tli latest --target-action promote --target-time "$time" main latest /var/backups/restored >/dev/null || fail "barman recover"
docker exec --user 0 "$project-backup" sh -c 'rm /var/backups/restored/pgha.* && sed -i "/pgha.conf/d" /var/backups/restored/postgresql.conf'
docker run --detach --pull never --name "$project-restored" --volumes-from "$project-backup" --user 999 --entrypoint postgres \
    pgha/postgres -D /var/backups/restored -c hot_standby=off -c listen_addresses= >/dev/null
rows() { [ "$(docker exec "$project-restored" psql -U postgres -qAt -c 'SELECT count(*) FROM kept')" = 2 ]; }
until_true rows
section "Barman works"

#!/usr/bin/env bash
# Starts the image as its users do. Its name is the argument, or pgha/postgres.
set -euo pipefail
image=${1:-pgha/postgres}
name=pgha-image-$$
files=$(mktemp -d)
volumes=()

remove() {
    docker rm --force --volumes "$name" >/dev/null 2>&1 || true
}
cleanup() {
    remove
    for volume in "${volumes[@]}"; do docker volume rm "$volume" >/dev/null || true; done
    rm -rf "$files"
}
trap cleanup EXIT

fail() {
    echo "FAILED: $*" >&2
    docker logs "$name" 2>&1 | tail -40 >&2 || true
    exit 1
}
section() { echo "-- $*"; }
# Options of `docker run`, then `--`, then arguments of the container.
start() {
    remove
    local options=()
    while [ "$#" -gt 0 ] && [ "$1" != -- ]; do options+=("$1") && shift; done
    [ "$#" -eq 0 ] || shift
    docker run --detach --pull never --name "$name" "${options[@]}" "$image" "$@" >/dev/null
}
ready() {
    for _ in $(seq 300); do
        docker exec "$name" pg_isready --quiet --host 127.0.0.1 && return
        [ "$(docker inspect --format '{{.State.Running}}' "$name")" = true ] || fail "the container has ended"
        sleep 0.2
    done
    fail "PostgreSQL does not answer"
}
sql() { docker exec "$name" psql --no-psqlrc -qAt -U "${user:-postgres}" -c "$1" "${@:2}"; }
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$3\", found \"$2\""; }
# Ends as users end it, within the ten seconds that Docker gives.
stop() {
    local began=$SECONDS
    docker stop "$name" >/dev/null
    expect "exit code of docker stop" "$(docker inspect --format '{{.State.ExitCode}}' "$name")" 0
    [ $((SECONDS - began)) -lt 10 ] || fail "the stop took $((SECONDS - began)) s"
}
ended_with() {
    expect "exit code" "$(docker wait "$name")" "$1"
    docker logs "$name" 2>&1 | grep -F "$2" >/dev/null || fail "the log does not say: $2"
}

section "a password is needed"
start
ended_with 1 "Database is uninitialized and superuser password is not specified"

section "other programs run as such"
docker run --rm --pull never "$image" psql --version | grep -q '^psql (PostgreSQL)' || fail "psql"
docker run --rm --pull never "$image" postgres --version | grep -q '^postgres (PostgreSQL)' || fail "postgres --version"
code=0
docker run --rm --pull never "$image" sh -c 'exit 7' || code=$?
expect "exit code of a program" "$code" 7

section "scripts of each kind, variables, parameters, a restart"
mkdir "$files/init"
cat >"$files/init/10-first.sh" <<'SH'
psql -v ON_ERROR_STOP=1 --username "$POSTGRES_USER" --dbname "$POSTGRES_DB" -c 'CREATE TABLE steps (id serial, name text)'
docker_process_sql -c "INSERT INTO steps (name) VALUES ('sourced')"
SH
printf '#!/bin/sh\npsql -U "$POSTGRES_USER" "$POSTGRES_DB" -c "INSERT INTO steps (name) VALUES ('"'executed'"')"\n' \
    >"$files/init/20-second.sh"
chmod +x "$files/init/20-second.sh"
echo "INSERT INTO steps (name) VALUES ('sql');" >"$files/init/30.sql"
echo "INSERT INTO steps (name) VALUES ('gz');" | gzip >"$files/init/40.sql.gz"
echo "INSERT INTO steps (name) VALUES ('xz');" | xz >"$files/init/50.sql.xz"
echo "INSERT INTO steps (name) VALUES ('zst');" |
    docker run --rm -i --pull never "$image" zstd -c >"$files/init/60.sql.zst"
echo app-secret >"$files/password"
chmod -R a+rX "$files"
volumes+=("$name-data")
server=(-e POSTGRES_USER=app -e POSTGRES_DB=shop -e POSTGRES_PASSWORD_FILE=/run/password
    -v "$files/password:/run/password:ro" -v "$files/init:/docker-entrypoint-initdb.d:ro"
    -v "$name-data:/var/lib/postgresql/data")
start "${server[@]}" -- -c shared_buffers=24MB -c max_connections=60 -c fsync=off
ready
user=app
expect "steps" "$(sql 'SELECT string_agg(name, chr(44) ORDER BY id) FROM steps' shop)" sourced,executed,sql,gz,xz,zst
expect "parameters" "$(sql "SELECT current_setting('shared_buffers') || current_setting('max_connections')" shop)" 24MB60
expect "sorted as in the official image" "$(sql 'SELECT datcollate FROM pg_database WHERE datname = current_database()' shop)" en_US.utf8
address=$(docker inspect --format '{{.NetworkSettings.IPAddress}}' "$name")
client() { docker run --rm --pull never -e "PGPASSWORD=$1" "$image" psql -qAt -h "$address" -U app -c 'SELECT 1' shop; }
expect "a client with the password" "$(client app-secret)" 1
! client wrong 2>/dev/null || fail "a client with a wrong password was let in"
[ "$(docker logs "$name" 2>&1 | grep -c 'database system is ready to accept connections')" -ge 2 ] || fail "PostgreSQL's log"
stop
start "${server[@]}" -- postgres -c shared_buffers=32MB
ready
expect "data after a restart" "$(sql 'SELECT count(*) FROM steps' shop)" 6
expect "another parameter" "$(sql 'SHOW shared_buffers' shop)" 32MB
docker logs "$name" 2>&1 | grep 'Skipping initialization' >/dev/null || fail "the log does not say that there is data"
stop
user=postgres

section "a script that fails leaves no half database"
mkdir "$files/bad"
echo 'CREATE TABLE half ();' >"$files/bad/1.sql"
echo 'SELECT nonsense;' >"$files/bad/2.sql"
chmod -R a+rX "$files"
volumes+=("$name-bad")
server=(-e POSTGRES_PASSWORD=x -v "$name-bad:/var/lib/postgresql/data" -v "$files/bad:/docker-entrypoint-initdb.d:ro")
start "${server[@]}"
ended_with 1 'column "nonsense" does not exist'
echo 'CREATE TABLE whole ();' >"$files/bad/2.sql"
start "${server[@]}"
ready
expect "tables" "$(sql "SELECT string_agg(relname, ',' ORDER BY relname) FROM pg_stat_user_tables WHERE schemaname = 'public'")" half,whole

section "a volume of the official image is taken over"
volumes+=("$name-official")
docker run --rm --pull never --user postgres --entrypoint bash -v "$name-official:/var/lib/postgresql/data" "$image" -c '
    initdb --username=postgres --pwfile=<(echo old) --auth-host=scram-sha-256 --auth-local=trust
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    pg_ctl --wait --log=/tmp/log start && psql -c "CREATE TABLE kept ()" && pg_ctl --wait stop' >/dev/null
start -e POSTGRES_PASSWORD=new -v "$name-official:/var/lib/postgresql/data"
ready
expect "tables" "$(sql 'SELECT relname FROM pg_stat_user_tables')" kept
address=$(docker inspect --format '{{.NetworkSettings.IPAddress}}' "$name")
client() { docker run --rm --pull never -e "PGPASSWORD=$1" "$image" psql -qAt -h "$address" -U postgres -c 'SELECT 1'; }
expect "a client with the old password" "$(client old)" 1
stop

section "a volume at the very directory of version 18 of the official image"
volumes+=("$name-18")
server=(-e POSTGRES_PASSWORD=x -v "$name-18:/var/lib/postgresql/18/docker")
start "${server[@]}"
ready
sql 'CREATE TABLE kept ()'
stop
start "${server[@]}"
ready
expect "tables" "$(sql 'SELECT relname FROM pg_stat_user_tables')" kept
stop

section "an entry script of an application, with a key that a group may read"
docker run --rm --pull never "$image" sh -c 'test -s /etc/ssl/certs/ca-certificates.crt && cat /usr/share/postgresql/postgresql.conf.sample' |
    grep -q '^#*work_mem' || fail "CA certificates or postgresql.conf.sample"
start -e POSTGRES_PASSWORD=x --entrypoint sh -- -c 'exec docker-entrypoint.sh postgres -c ssl=on \
    -c ssl_cert_file=/etc/ssl/certs/ssl-cert-snakeoil.pem -c ssl_key_file=/etc/ssl/private/ssl-cert-snakeoil.key'
ready
expect "TLS" "$(sql 'SHOW ssl_key_file')" /etc/ssl/private/ssl-cert-snakeoil.key
stop

section "a volume where the official image has it from version 18 on, and another directory for the WAL"
volumes+=("$name-home" "$name-wal")
server=(-e POSTGRES_PASSWORD=x -v "$name-home:/var/lib/postgresql" -e POSTGRES_INITDB_WALDIR=/wal -v "$name-wal:/wal")
start "${server[@]}"
ready
sql 'CREATE TABLE kept ()'
stop
start "${server[@]}"
ready
expect "tables" "$(sql 'SELECT relname FROM pg_stat_user_tables')" kept
docker exec "$name" sh -c 'ls /wal/*' | grep -q 000000010000000000000001 || fail "the WAL is not in its directory"
stop

section "sizes fit the limit of a container, and are PostgreSQL's own without one"
start -e POSTGRES_PASSWORD=x
ready
expect "without a limit" "$(sql 'SHOW shared_buffers')" 128MB
volumes+=("$name-sized")
for limit in 2048 256; do
    start -e POSTGRES_PASSWORD=x -v "$name-sized:/var/lib/postgresql/data" --memory "${limit}m"
    ready
    expect "with $limit MB" "$(sql 'SHOW shared_buffers')" "$((limit / 4))MB"
    # A sixteenth of the limit, and at most three quarters of Docker's /dev/shm.
    expect "for VACUUM with $limit MB" "$(sql 'SHOW maintenance_work_mem')" "$((limit / 16 < 48 ? limit / 16 : 48))MB"
    stop
done

section "without the right to signal other users"
start -e POSTGRES_PASSWORD=hidden --cap-drop ALL --cap-add CHOWN --cap-add DAC_OVERRIDE --cap-add FOWNER --cap-add SETGID --cap-add SETUID
ready
expect "passwords that PostgreSQL's account reads" \
    "$(docker exec --user postgres --env POSTGRES_PASSWORD= "$name" sh -c 'cat /proc/1/environ 2>/dev/null | grep -ac hidden')" 0
stop

section "any user, a read-only file system, no password"
start --user 1234:1234 --read-only --tmpfs /tmp --tmpfs /var/run/postgresql:mode=1777 -e POSTGRES_HOST_AUTH_METHOD=trust
ready
expect "a session without a password" "$(docker exec "$name" psql -qAt -h 127.0.0.1 -U postgres -c 'SELECT 1')" 1
expect "the user" "$(docker exec "$name" id -u)" 1234
stop
echo "the image works"

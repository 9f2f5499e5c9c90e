#!/usr/bin/env bash
# Takes the cluster of deploy/compose/compose.yaml to another major version of PostgreSQL, by the steps of the image's page.
# Needs target/image, which build-image.sh makes. FROM and TO are the versions.
set -euo pipefail
cd "$(dirname "$0")/../.."
from=${FROM:-13} to=${TO:-15}
# A busy machine keeps a member waiting for longer than the lease lasts by default.
export POSTGRES_PASSWORD=postgres PORT=15432 READ_PORT=15433 PGHA_INITIAL="member_ttl=1min;lease_ms=6000"
project=pgha-major-$$
image=pgha/$project

compose() {
    echo "services: {postgres: {image: $image}, entry: {image: $image}}" |
        docker compose --project-name "$project" --file deploy/compose/compose.yaml --file - "$@" 2>&1
}
cleanup() {
    compose down --volumes --timeout 5 >/dev/null || true
    docker image rm --no-prune "$image" >/dev/null || true
}
trap cleanup EXIT

fail() {
    echo "FAILED: $*" >&2
    compose logs --tail 30 >&2 || true
    exit 1
}
section() { echo "-- $* (after $SECONDS s)"; }
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$3\", found \"$2\""; }
entry() { docker exec -e PGPASSWORD=postgres "$(compose ps --quiet entry)" "$@" || fail "$*"; }
sql() { entry psql --no-psqlrc -qAt -h 127.0.0.1 -U postgres -c "$1"; }
serves() {
    sql "INSERT INTO kept DEFAULT VALUES"
    rows=$((rows + 1))
    expect "version and rows" "$(sql "SELECT current_setting('server_version_num')::int / 10000, count(*) FROM kept")" "$1|$rows"
}
up() {
    compose up --detach --no-build --no-recreate --wait >/dev/null || fail "docker compose up"
    entry pgha-ctl wait >/dev/null
}
# Builds the image with these arguments, and replaces the containers one after the other.
install() {
    docker buildx build --quiet --load --tag "$image" --build-arg BINARIES=prebuilt "${@/#/--build-arg=}" \
        --file deploy/docker/Dockerfile "${CARGO_TARGET_DIR:-target}/image" >/dev/null
    for container in $(compose ps --quiet); do
        docker rm --force "$container" >/dev/null
        up
    done
    up
}

section "PostgreSQL $from"
install "PG_MAJOR=$from"
sql "CREATE TABLE kept (id serial PRIMARY KEY)"
rows=0
serves "$from"

section "an image with both versions"
install "PG_MAJOR=$to" "PG_FORMER=$from"
serves "$from"

section "there, back, and there for good"
entry pgha-ctl upgrade postgres --to "$to" --rehearse >/dev/null
entry pgha-ctl upgrade postgres --to "$to" --yes >/dev/null
serves "$to"
entry pgha-ctl upgrade postgres back --yes >/dev/null
serves "$from"
entry pgha-ctl upgrade postgres --to "$to" --yes >/dev/null
entry pgha-ctl upgrade postgres accept --yes >/dev/null
serves "$to"

section "an image without PostgreSQL $from"
install "PG_MAJOR=$to"
serves "$to"
section "passed"

#!/usr/bin/env bash
# Runs the tests that depend on what PostgreSQL does with other major versions of it than the distribution's.
#
#   scripts/test-versions.sh MAJOR[:SUITE]...
#
# With a suite of Debian, as in 17:trixie, PgBouncer and pgBackRest are those of that suite, and the pooler is tested too.
set -euo pipefail

cd "$(dirname "$(readlink -f "$0")")/.."
cargo=${CARGO:-cargo}
members=(apply:: backup:: readiness:: formation:: failover:: switchover:: rejoin:: operator_mistakes:: disks:: hung_disk:: subscription::)

# The programs that the tests start.
"$cargo" build --workspace --all-targets --locked
failed=()
path=$PATH
for cell in "$@"; do
    IFS=: read -r major suite <<<"$cell"
    directory=$(scripts/postgres.sh "$major")
    # The distribution's pgBackRest may be older than these versions.
    tools=$(scripts/postgres.sh "${suite:-19}")
    echo "== PostgreSQL $cell"
    # `pgha receive-wal` takes the newest programs that it finds.
    export PGHA_PG_BIN_DIR=$directory PATH=$directory:${tools%/bin}/tools:$path
    if ! "$cargo" test --workspace --locked --no-fail-fast --test postgres --test ports ||
        ! "$cargo" test --workspace --locked --no-fail-fast --test members -- "${members[@]}" ${suite:+pooler::}; then
        failed+=("$cell")
    fi
done
echo "== the newest pgBackRest, with archive-async"
tools=$(scripts/postgres.sh sid)
if ! PGHA_TEST_ARCHIVE_ASYNC=1 PATH=${tools%/bin}/tools:$path env -u PGHA_PG_BIN_DIR \
    "$cargo" test --workspace --locked --no-fail-fast --test members -- backup:: recovery::; then
    failed+=("of the distribution, and the newest pgBackRest")
fi
if [ ${#failed[@]} -gt 0 ]; then
    echo "test-versions: failed with PostgreSQL ${failed[*]}" >&2
    exit 1
fi
echo "test-versions: all passed with PostgreSQL $*"

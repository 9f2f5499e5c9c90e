#!/usr/bin/env bash
# Runs the tests that depend on what PostgreSQL does with other major versions of it than the distribution's.
#
#   scripts/test-versions.sh MAJOR...
set -euo pipefail

cd "$(dirname "$(readlink -f "$0")")/.."
cargo=${CARGO:-cargo}
members=(apply:: backup:: readiness:: formation:: failover:: switchover:: rejoin:: people:: disks:: subscription::)

# The programs that the tests start.
"$cargo" build --workspace --all-targets --locked
failed=()
# The distribution's pgBackRest may be older than these versions.
newest=$(scripts/postgres.sh 19)
path=${newest%/bin}/tools:$PATH
for major in "$@"; do
    directory=$(scripts/postgres.sh "$major")
    echo "== PostgreSQL $major"
    # `pgha receive-wal` takes the newest programs that it finds.
    export PGHA_PG_BIN_DIR=$directory PATH=$directory:$path
    if ! "$cargo" test --workspace --locked --no-fail-fast --test postgres ||
        ! "$cargo" test --workspace --locked --no-fail-fast --test members -- "${members[@]}"; then
        failed+=("$major")
    fi
done
if [ ${#failed[@]} -gt 0 ]; then
    echo "test-versions: failed with PostgreSQL ${failed[*]}" >&2
    exit 1
fi
echo "test-versions: all passed with PostgreSQL $*"

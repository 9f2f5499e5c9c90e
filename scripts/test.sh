#!/usr/bin/env bash
# Runs one tier of the tests in .config/nextest.toml. Further arguments go to cargo-nextest.
#
#   scripts/test.sh quick|main|full [ARGUMENT]...
#   scripts/test.sh only ARGUMENT...        for example: only failover::
#
# A test that cannot run here prints SKIPPED and passes. If CI is set, that fails the run.
set -euo pipefail

cd "$(dirname "$(readlink -f "$0")")/.."
cargo=${CARGO:-cargo}
tier=${1:-}
threads=$(nproc)
memory=/tmp/pgha-mem
# Tests wait by retrying, and each failed attempt would capture a backtrace. Panics still print one.
export RUST_LIB_BACKTRACE=0
# Always the whole workspace: fewer packages would change the dependencies' features and rebuild them.
workspace=(--workspace --locked)
unit=(--lib --bins --test manual --test released --test scripts)

require_nextest() {
    local prefix=$PWD/target/cargo-nextest
    PATH=$PATH:$prefix/bin
    command -v cargo-nextest >/dev/null && return
    echo "test: installing cargo-nextest into $prefix" >&2
    if command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge cargo-nextest >/dev/null
    else
        "$cargo" install --locked --root "$prefix" --version 0.9.100 cargo-nextest
    fi
}

# With 8 GiB to spare, root keeps the clusters on a tmpfs. They then wait less, and one more can run.
use_memory() {
    [ -z "${PGHA_TEST_DIR:-}" ] && [ "$(id -u)" -eq 0 ] || return 0
    [ "$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)" -gt $((8 << 20)) ] || return 0
    mountpoint -q "$memory" ||
        mount --mkdir -t tmpfs -o size=8g,huge=within_size pgha-tests "$memory" 2>/dev/null || return 0
    export PGHA_TEST_DIR=$memory TMPDIR=$memory
    threads=$((threads + 1))
    trap release_memory EXIT
}

release_memory() {
    if compgen -G "$memory/*/kept" >/dev/null; then
        echo "test: the logs of failed tests are in $memory until \`umount $memory\`" >&2
    elif umount "$memory" 2>/dev/null; then
        rmdir "$memory"
    fi
}

# Builds the binaries that cluster tests start. `--test` gives them the features of a test build.
prepare_clusters() {
    "$cargo" build "${workspace[@]}" --bins --test members "$@"
    use_memory
}

# run PROFILE ARGUMENT...
run() {
    local report=target/nextest/$1/junit.xml
    "$cargo" nextest run "${workspace[@]}" --test-threads "$threads" --profile "$@"
    test -s "$report"
    if grep -ao 'SKIPPED[^<]*' "$report" >&2 && [ -n "${CI:-}" ]; then
        echo "test: a skipped test fails in CI; install what it needs" >&2
        exit 1
    fi
}

shift || true
require_nextest
case $tier in
quick)
    run quick "${unit[@]}" "$@"
    ;;
main)
    prepare_clusters
    run main "${unit[@]}" --test seeds --test members "$@"
    ;;
full)
    postgres_17=$(scripts/postgres.sh 17)
    prepare_clusters --examples
    needs_17='test(=subscription::a_subscription_outlives_its_primary)'
    run main --no-fail-fast --ignore-default-filter -E "not default() - $needs_17" "$@"
    PGHA_PG_BIN_DIR=$postgres_17 run default --test members -E 'test(/^subscription::/)'
    ;;
only)
    prepare_clusters --examples
    run default "$@"
    ;;
*)
    echo "test: unknown tier \`$tier\`: expected quick, main, full or only" >&2
    exit 2
    ;;
esac

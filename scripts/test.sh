#!/usr/bin/env bash
# Runs one tier of the tests in .config/nextest.toml. Further arguments go to cargo-nextest.
#
#   scripts/test.sh quick|main|full [ARGUMENT]...
#   scripts/test.sh only ARGUMENT...        for example: only failover::
#   scripts/test.sh sim [ARGUMENT]...       the simulator's seeds and the model check
#
# A test that cannot run here prints SKIPPED, and is counted in the last line. If CI is set, that fails the run.
set -euo pipefail

cd "$(dirname "$(readlink -f "$0")")/.."
cargo=${CARGO:-cargo}
tier=${1:-}
shift || true
threads=$(nproc)
memory=/tmp/pgha-mem
reports=target/nextest
background=
status=0
runs=0
# Tests wait by retrying, and each failed attempt would capture a backtrace. Panics still print one.
export RUST_LIB_BACKTRACE=0
# The user's own connection settings, locale and .psqlrc must not reach the tests' clients.
for name in "${!PG@}" "${!LC_@}"; do
    [[ $name == PGHA_* ]] || unset "$name"
done
unset LANGUAGE PGHA_ENDPOINTS PGHA_IDENTITY PGHA_SECRET PGHA_SECRET_FILE
export LANG=C.UTF-8 PSQLRC=/dev/null
# Always the whole workspace: fewer packages would change the dependencies' features and rebuild them.
workspace=(--workspace --locked)
unit=(--lib --bins --test manual --test released --test scripts)
simulate=("$cargo" nextest run --locked --profile sim --cargo-profile sim -p pgha-sim -p pgha-model)

require_nextest() {
    local prefix=$PWD/target/cargo-nextest
    PATH=$PATH:$prefix/bin
    command -v cargo-nextest >/dev/null && return
    echo "test: installing cargo-nextest into $prefix" >&2
    if command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge cargo-nextest >/dev/null
    else
        # Optimizing it would take longer than the tests.
        env -u RUSTFLAGS -u RUSTC_WORKSPACE_WRAPPER CARGO_PROFILE_DEV_DEBUG=false "$cargo" install --locked --debug \
            --no-default-features --features default-no-update --root "$prefix" --version 0.9.100 cargo-nextest
    fi
}

# With 8 GiB to spare, root keeps the clusters on a tmpfs. They then wait less, and one more can run.
use_memory() {
    [ -z "${PGHA_TEST_DIR:-}" ] && [ "$(id -u)" -eq 0 ] || return 0
    [ "$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)" -gt $((8 << 20)) ] || return 0
    mountpoint -q "$memory" ||
        mount --mkdir -t tmpfs -o size=8g,huge=within_size pgha-tests "$memory" 2>/dev/null || return 0
    # Failed or interrupted runs leave their clusters behind, which must not take this run's space.
    mount -o "remount,size=$(($(df -k --output=used "$memory" | tail -n 1) + (8 << 20)))k" "$memory"
    export PGHA_TEST_DIR=$memory TMPDIR=$memory
    threads=$((threads + 1))
}

clean_up() {
    trap - EXIT
    [ -z "$background" ] || kill -- "-$background" 2>/dev/null || true
    [ "${TMPDIR:-}" = "$memory" ] || return 0
    if compgen -G "$memory/*/kept" >/dev/null; then
        echo "test: the logs of failed tests are in $memory until \`umount $memory\`" >&2
    elif umount "$memory" 2>/dev/null; then
        rmdir "$memory"
    fi
}

# Builds the binaries that cluster tests start, together with the given test targets.
prepare_clusters() {
    "$cargo" build "${workspace[@]}" --bins --test members "$@"
    use_memory
}

# Simulations do not depend on real time, so they get only the CPU time that the clusters leave. Linux shares the CPUs
# among sessions first (autogroup), so the priority has to be lowered for a session too.
start_simulation() {
    setsid nice -n 19 sh -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec "$@"' sh \
        "${simulate[@]}" --no-tests pass "$@" >"$reports/sim.log" 2>&1 &
    background=$!
}

finish_simulation() {
    tail --lines +1 --follow --pid "$background" "$reports/sim.log" >&2
    wait "$background" || status=1
    background=
    keep_report sim
}

# keep_report PROFILE
keep_report() {
    mv "$reports/$1/junit.xml" "$reports/$tier-$1-$((++runs)).xml" 2>/dev/null && return
    echo "test: some tests did not run: see the error above" >&2
    status=1
}

# run PROFILE ARGUMENT...
run() {
    "$cargo" nextest run "${workspace[@]}" --test-threads "$threads" --profile "$@" || status=1
    keep_report "$1"
}

require_nextest
trap clean_up EXIT
mkdir -p "$reports"
rm -f "$reports/$tier"-*.xml "$reports"/*/junit.xml
case $tier in
quick)
    exec "$cargo" nextest run "${workspace[@]}" --profile quick "${unit[@]}" "$@"
    ;;
sim)
    exec "${simulate[@]}" --test seeds --test sites --test model "$@"
    ;;
main)
    start_simulation --test seeds "$@"
    prepare_clusters
    run main "${unit[@]}" --test members "$@"
    finish_simulation
    ;;
full)
    start_simulation --test sites --test model "$@"
    prepare_clusters --examples
    needs_17='test(=subscription::a_subscription_outlives_its_primary)'
    run main --ignore-default-filter -E "not default() - binary(/^(seeds|sites|model)$/) - $needs_17" "$@"
    if postgres_17=$(scripts/postgres.sh 17); then
        PGHA_PG_BIN_DIR=$postgres_17 run default --test members -E 'test(/^subscription::/)'
    else
        run default --test members -E "$needs_17"
    fi
    # The main paths again, with the pgBackRest of the container image.
    if newest=$(scripts/postgres.sh sid); then
        paths='data_is_restored_after|a_second_repository|reverted_hosts|changes_that_a_rollback|recovery::damage::'
        PATH=${newest%/bin}/tools:$PATH PGHA_TEST_ARCHIVE_ASYNC=1 run default --test members -E "test(/$paths/)"
    else
        status=1
    fi
    finish_simulation
    ;;
only)
    prepare_clusters --examples
    run default "$@"
    ;;
*)
    echo "test: unknown tier \`$tier\`: expected quick, main, full, only or sim" >&2
    exit 2
    ;;
esac
clean_up
shopt -s nullglob
scripts/test-summary.py "$reports/$tier"-*.xml
exit "$status"

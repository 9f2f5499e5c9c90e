#!/usr/bin/env bash
# Runs every test. Those with real members take longest and mostly wait, so they begin first. What they leave of the
# processors builds the other tests, and runs the simulator and the model check: no member misses a deadline for those.
set -euo pipefail

cd "$(dirname "$(readlink -f "$0")")/.."
cargo=${CARGO:-cargo}
# Tests wait by trying again, and each try that fails would walk the stack. A panic still prints it.
export RUST_LIB_BACKTRACE=0
# All packages each time, and a choice among their tests: another selection of packages would unify the features
# of their dependencies differently, and build everything again.
selection=(--workspace --locked)
computing=(--test model --test scripts --test seeds)
others=(--lib --bins)
shopt -s nullglob
for file in {crates/*,chaos-tests,chaos-tests/*}/tests/{*.rs,*/main.rs}; do
    name=$(basename "${file%/main.rs}" .rs)
    case " members ${computing[*]} ${others[*]} " in
    *" $name "*) ;;
    *) others+=(--test "$name") ;;
    esac
done

# The programs that the tests start, and a test with them: without one, what the programs are made of has fewer features,
# and cargo would build it twice.
"$cargo" build "${selection[@]}" --bins --test members

in_spare_time() {
    # Not before the first tests run: they would wait for cargo's lock.
    until [ -s "$logs/tested" ]; do sleep 1; done
    chrt --idle 0 "$cargo" build "${selection[@]}" --all-targets &&
        chrt --idle 0 "$cargo" test "${selection[@]}" --no-fail-fast "${computing[@]}"
}

# One cluster on a newer PostgreSQL than the distribution's: `make test-versions` runs more.
on_newer_postgresql() {
    local programs
    if programs=$(scripts/postgres.sh 17); then
        PGHA_PG_BIN_DIR=$programs "$cargo" test "${selection[@]}" --test members subscription::
    else
        echo "SKIPPED subscription: PostgreSQL 17 could not be fetched" >&2
    fi
}

# The clusters lie in memory where this host has 8 GiB to spare and lets us mount it: the tests wait less for files. No
# test here cuts a real disk's power, and `make proof` and `make chaos` run on the disk.
memory=/tmp/pgha-mem
in_memory() {
    [ "$(id -u)" -eq 0 ] && [ "$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)" -gt $((8 << 20)) ] || return
    mountpoint -q "$memory" || mount --mkdir -t tmpfs -o size=8g,huge=within_size pgha-tests "$memory" 2>/dev/null
}

# Starts a function in a process group of its own. What it says is shown at the end.
beside() {
    echo "beside the others, and shown at the end: $2" >&2
    set -m
    "$1" </dev/null >"$logs/beside-$1" 2>&1 &
    running+=($!)
    set +m
}

end() {
    cat "$logs"/beside-*
    # Again at the very end: a long output is often cut in the middle.
    grep -ah -A2 -E '^Error: |panicked at' "$logs"/* | cut -c1-1500 | head -40 || true
    rm -r "$logs"
    # With their whole process groups: cargo leaves the test program running.
    for group in "${running[@]}"; do kill -- "-$group" 2>/dev/null || true; done
    [ "${PGHA_TEST_DIR:-}" = "$memory" ] || return 0
    if compgen -G "$memory/*/kept" >/dev/null; then
        echo "the logs of failed tests are in $memory until \`umount $memory\`" >&2
    elif umount "$memory" 2>/dev/null; then
        rmdir "$memory"
    fi
}

logs=$(mktemp -d)
running=()
trap end EXIT
# One cluster for each processor: with many more, members wait for a processor until their leases lapse. There is room
# for one more where none of them waits for a disk.
RUST_TEST_THREADS=$(nproc)
if [ -z "${PGHA_TEST_DIR:-}" ] && in_memory; then
    export PGHA_TEST_DIR=$memory TMPDIR=$memory
    RUST_TEST_THREADS=$((RUST_TEST_THREADS + 1))
fi
export RUST_TEST_THREADS

failed=0
beside in_spare_time "the build of the other tests, the simulator and the model check"
"$cargo" test "${selection[@]}" --test members | tee "$logs/tested" || failed=$?
# Also where no test began.
echo >>"$logs/tested"
beside on_newer_postgresql "PostgreSQL 17"
"$cargo" test "${selection[@]}" --no-fail-fast "${others[@]}" | tee -a "$logs/tested" || failed=$?
for group in "${running[@]}"; do
    wait "$group" || failed=$?
done
running=()
exit "$failed"

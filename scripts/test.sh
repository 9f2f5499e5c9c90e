#!/usr/bin/env bash
# Runs every test. The simulator and the model check only compute, the tests with real members mostly wait:
# they run side by side, and the first get what the others leave of the processors, so that no member misses
# a deadline for them. What they say comes last.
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
for file in {crates/*,chaos-tests}/tests/{*.rs,*/main.rs}; do
    name=$(basename "${file%/main.rs}" .rs)
    case " ${computing[*]} ${others[*]} " in
    *" $name "*) ;;
    *) others+=(--test "$name") ;;
    esac
done

# The programs first, which the chaos tests start, and the tests with them: without the tests, what the programs are
# made of has fewer features, and cargo would build it twice.
"$cargo" build "${selection[@]}" --all-targets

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

end() {
    cat "$said"
    # Again at the very end: a long output is often cut in the middle.
    grep -a -A2 -E '^Error: |panicked at' "$tested" | cut -c1-1500 | head -40 || true
    rm "$said" "$tested"
    # With its whole process group: cargo leaves the test program running.
    [ -z "$beside" ] || kill -- "-$beside" 2>/dev/null || true
    [ "${PGHA_TEST_DIR:-}" = "$memory" ] || return 0
    if compgen -G "$memory/*/kept" >/dev/null; then
        echo "the logs of failed tests are in $memory until \`umount $memory\`" >&2
    elif umount "$memory" 2>/dev/null; then
        rmdir "$memory"
    fi
}

said=$(mktemp)
tested=$(mktemp)
beside=
trap end EXIT
if [ -z "${PGHA_TEST_DIR:-}" ] && in_memory; then
    export PGHA_TEST_DIR=$memory TMPDIR=$memory
fi
echo "beside the others: the simulator and the model check, which are shown at the end" >&2
set -m
chrt --idle 0 "$cargo" test "${selection[@]}" --no-fail-fast "${computing[@]}" </dev/null >"$said" 2>&1 &
beside=$!
set +m

failed=0
# One cluster for each processor: with more, members wait for a processor until their leases lapse.
RUST_TEST_THREADS=$(nproc) "$cargo" test "${selection[@]}" --no-fail-fast "${others[@]}" | tee "$tested" || failed=$?
on_newer_postgresql || failed=$?
wait "$beside" || failed=$?
beside=
exit "$failed"

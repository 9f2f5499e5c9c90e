#!/usr/bin/env bash
# Runs every test. The simulator and the model check only compute, the tests with real members mostly wait:
# they run side by side, and the first get what the others leave of the processors, so that nobody's deadline
# is missed for them. What they say comes last.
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

said=$(mktemp -d)
running=()
# With their whole process groups: cargo leaves the test program running.
trap 'cat "$said"/*; for group in "${running[@]}"; do kill -- "-$group"; done 2>/dev/null; rm -rf "$said"' EXIT
echo "beside the others: the simulator and the model check, which are shown at the end" >&2
set -m
chrt --idle 0 "$cargo" test "${selection[@]}" --no-fail-fast "${computing[@]}" </dev/null >"$said/computing" 2>&1 &
running+=($!)
set +m

failed=0
# One cluster for each processor: with more, members wait for a processor until their leases lapse.
RUST_TEST_THREADS=$(nproc) "$cargo" test "${selection[@]}" --no-fail-fast "${others[@]}" || failed=$?
on_newer_postgresql || failed=$?
for group in "${running[@]}"; do
    wait "$group" || failed=$?
done
running=()
exit "$failed"

#!/usr/bin/env bash
# Cargo calls the compiler through this. The core and the simulator are optimised for the tests that compute for minutes,
# and a profile cannot leave out their other tests: those would take two minutes to build, and run for seconds either way.
case "${CARGO_PKG_NAME:-} ${CARGO_CRATE_NAME:-} $* " in
"pgha-core "*" --test "* | "pgha-sim pgha_sim "*" --test "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac

#!/bin/bash
# Fuzzes the session state machine for SECONDS (default 180). Unlike cargo-fuzz, works on stable Rust.
set -euo pipefail
cd "$(dirname "$0")"
mkdir -p corpus artifacts

coverage=(-Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares})
export RUSTFLAGS="-Cpasses=sancov-module ${coverage[*]}"
# With --target, build scripts are not instrumented.
exec cargo run --target "$(rustc --print host-tuple)" -- corpus -max_total_time="${1:-180}" \
    -max_len=512 -len_control=0 -timeout=60 -artifact_prefix=artifacts/

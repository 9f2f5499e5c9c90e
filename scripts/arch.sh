# shellcheck shell=bash
# Sourced: reads ARCH, the processor that a release is for, and names it as each tool does.
# shellcheck disable=SC2034 # the scripts that source this use them

case ${ARCH:=$(uname -m)} in
amd64 | x86_64) ARCH=amd64 machine=x86_64 ;;
arm64 | aarch64) ARCH=arm64 machine=aarch64 ;;
*)
    echo "ARCH=$ARCH is refused: accepted are amd64 and arm64" >&2
    exit 2
    ;;
esac
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The libraries of another processor than this machine's.
sysroot=$target/sysroot/$ARCH
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
# The same commit gives the same files.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

is_foreign() { [ "$machine" != "$(uname -m)" ]; }

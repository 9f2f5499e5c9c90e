#!/usr/bin/env bash
# Builds pgha and pgha-ctl for a release, into programs/ARCH or programs/ARCH-static of the target directory.
#
#   ARCH=arm64 scripts/programs.sh [static]      (default: this machine's processor)
#
# The programs need a C library no older than this machine's, so releases are built on Debian 12.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/arch.sh
. scripts/arch.sh

kind=${1:+-static}
triple=$machine-unknown-linux-gnu
tools=$machine-linux-gnu

# Unpacks Debian's libraries for that processor. Installed, they would have to match the versions of this machine's own.
fetch_libraries() {
    [ ! -d "$sysroot" ] || return 0
    local new=$sysroot.unfinished package
    rm -rf "$new"
    mkdir -p "$new"/{lists/partial,root}
    local apt=(apt-get -qq -o APT::Architecture="$ARCH" -o APT::Architectures="$ARCH" -o Dir::State::Lists="$new/lists"
        -o Dir::State::Status=/dev/null -o Dir::Cache="$new" -o APT::Sandbox::User="$(id -un)")
    # One dead repository among many need not be the one that has these packages.
    "${apt[@]}" update || true
    (cd "$new" && "${apt[@]}" download libc6 libgcc-s1 libssl3 libssl-dev)
    for package in "$new"/*.deb; do dpkg -x "$package" "$new/root"; done
    cp "$new/root/usr/include/$tools/openssl/"* "$new/root/usr/include/openssl/"
    mv "$new/root" "$sysroot"
    rm -rf "$new"
}

scripts/install.sh build
# Messages of a panic name source files, and where this machine keeps them concerns no user.
flags=("--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo" "--remap-path-prefix=$target=target" -C strip=symbols)
if is_foreign; then
    scripts/install.sh cross
    fetch_libraries
    [ -d "$(rustc --print target-libdir --target "$triple")" ] || rustup target add "$triple"
    flags+=(-C "linker=$tools-gcc")
    export OPENSSL_LIB_DIR=$sysroot/usr/lib/$tools OPENSSL_INCLUDE_DIR=$sysroot/usr/include
fi
if [ -n "$kind" ]; then
    mkdir -p "$target/$triple"
    "$tools-gcc" -c -fPIE -O2 -Wall -o "$target/$triple/names.o" deploy/package/names.c
    flags+=(-C target-feature=+crt-static -C "link-arg=$target/$triple/names.o")
    # Without a directory, the build takes a library of the system for a shared one.
    export OPENSSL_STATIC=1 OPENSSL_LIB_DIR=${OPENSSL_LIB_DIR:-/usr/lib/$tools} OPENSSL_INCLUDE_DIR=${OPENSSL_INCLUDE_DIR:-/usr/include}
fi
CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") \
    cargo build --release --locked --target "$triple" --package pgha --package pgha-ctl
install -D -t "$target/programs/$ARCH$kind" "$target/$triple/release"/{pgha,pgha-ctl}

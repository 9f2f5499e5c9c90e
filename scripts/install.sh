#!/usr/bin/env bash
# Installs what building, testing, measuring or the demo need on Debian and Ubuntu, and says so
# before it does. Silent and without any change when nothing is missing.
#
#   scripts/install.sh [build|cross|rpm|demo|test-main|test|bench]      (default: test)
#   scripts/install.sh --packages NAME...           as root: only installs these, as above
set -euo pipefail

self=$(readlink -f "$0")
# shellcheck source=scripts/progress.sh
. "$(dirname "$self")/progress.sh"

purpose=${1:-test}
rust_min=1.100.0
patroni=${PGHA_PATRONI:-$(dirname "$self")/../target/patroni}
policy=/usr/sbin/policy-rc.d
policy_mark='# Written by pgha while it installs packages; may be removed.'
drop_in=/etc/postgresql-common/createcluster.d/pgha-no-main-cluster.conf

say() { printf 'install: %s\n' "$*"; }
fail() {
    printf 'install: %s\n' "$@" >&2
    exit 1
}

have() { command -v "$1" >/dev/null 2>&1 || [ -x "/usr/sbin/$1" ] || [ -x "/sbin/$1" ]; }

have_postgresql() {
    local bin
    for bin in /usr/lib/postgresql/*/bin /usr/pgsql-*/bin "$(dirname "$(command -v initdb || echo /none/x)")"; do
        if [ -x "$bin/initdb" ] && [ -x "$bin/postgres" ] && [ -x "$bin/pg_rewind" ]; then
            return 0
        fi
    done
    return 1
}

have_faketime() {
    local library
    for library in /usr/lib/*/faketime/libfaketimeMT.so.1; do
        [ -e "$library" ] && return 0
    done
    return 1
}

# The major version of the server that is here, or that would be installed.
postgresql_major() {
    local newest
    newest=$(find /usr/lib/postgresql -mindepth 1 -maxdepth 1 -printf '%f\n' 2>/dev/null | sort -V | tail -1)
    [ -n "$newest" ] || newest=$(apt-cache depends postgresql 2>/dev/null | sed -n 's/.*Depends: postgresql-\([0-9]*\)$/\1/p')
    echo "$newest"
}

# Managers of PostgreSQL whose servers move in. Where the distribution has none, their tests say that they are skipped.
missing_managers() {
    local major=$1
    offered() { apt-cache show "$1" >/dev/null 2>&1; }
    if [ ! -x "/usr/lib/postgresql/$major/bin/repmgrd" ] && offered "postgresql-$major-repmgr"; then
        echo "postgresql-$major-repmgr a pair of servers that moves in (not started as a service)"
    fi
    if ! have pg_autoctl && offered "postgresql-$major-auto-failover"; then
        echo "postgresql-$major-auto-failover another such pair (not started as a service)"
    fi
}

missing_for_other_processor() {
    local machine=aarch64 arch=arm64
    [ "$(uname -m)" != aarch64 ] || machine=x86_64 arch=amd64
    have "$machine-linux-gnu-gcc" || echo "gcc-${machine/_/-}-linux-gnu the C compiler and linker for $arch"
    [ -e "/usr/$machine-linux-gnu/include/stdio.h" ] || echo "libc6-dev-$arch-cross its C library"
    have "qemu-$machine" || echo "qemu-user runs the programs, which write their own manual pages"
}

# One line per missing package: `package reason`.
missing() {
    have cc || echo "build-essential the C compiler and linker that Rust calls"
    have pkg-config || echo "pkg-config finds the next one"
    [ -e /usr/include/openssl/ssl.h ] || echo "libssl-dev OpenSSL, by which pgha connects to PostgreSQL as libpq does"
    case $purpose in
    build) return ;;
    cross) missing_for_other_processor && return ;;
    rpm)
        have rpmbuild || echo "rpm makes the package for Red Hat's systems"
        return
        ;;
    esac
    have_postgresql || echo "postgresql the server that pgha runs (no cluster of its own, nothing is started)"
    have psql || echo "postgresql-client psql"
    have ss || echo "iproute2 ip and ss"
    have setpriv || echo "util-linux setpriv and nsenter"
    have pgbackrest || echo "pgbackrest makes backups (nothing is scheduled)"
    [ "$purpose" = demo ] && return
    have openssl || echo "openssl certificates of the tests"
    have nft || echo "nftables cuts links between network namespaces"
    have strace || echo "strace stalls the disk of one process"
    have mkfs.ext4 || echo "e2fsprogs makes disks that can hang"
    have mkfs.xfs || echo "xfsprogs makes a disk that preallocates space"
    have_faketime || echo "libfaketime sets the wall clock of one process"
    have pgbouncer || echo "pgbouncer the pooler that members run (not started as a service)"
    have python3 || echo "python3 runs helpers of the tests, and sums up their results"
    [ "$purpose" = test-main ] && return
    have git || echo "git lists the files to check"
    python3 -c 'import ensurepip' 2>/dev/null || echo "python3-venv environments for linters and for Patroni's tools"
    python3 -c 'import pip' 2>/dev/null || echo "python3-pip fetches Patroni"
    have shellcheck || echo "shellcheck checks the scripts"
    have node || echo "nodejs checks the search of the manual"
    have haproxy || echo "haproxy what many put before Patroni (not started as a service)"
    have systemd-analyze || echo "systemd systemd-analyze checks the unit file"
    have setcap || echo "libcap2-bin gives members the right to hold a virtual address"
    have promtool || echo "prometheus promtool tests the alerts (not started as a service)"
    /usr/bin/python3 -c 'import aiosmtpd' 2>/dev/null || echo "python3-aiosmtpd takes the mail of the tests"
    # Ubuntu has it only as a snap.
    have chromium || grep -q '^ID=ubuntu' /etc/os-release || echo "chromium opens the page of a member"
    /usr/bin/python3 -c 'import psycopg' 2>/dev/null || echo "python3-psycopg a driver whose clients the tests run"
    /usr/bin/python3 -c 'import psycopg_pool' 2>/dev/null || echo "python3-psycopg-pool its pool"
    /usr/bin/python3 -c 'import asyncpg' 2>/dev/null || echo "python3-asyncpg another such driver"
    have javac || echo "default-jdk-headless runs the JDBC clients"
    [ -e /usr/share/java/postgresql.jar ] || echo "libpostgresql-jdbc-java the JDBC driver"
    have go || echo "golang-go runs the Go client"
    [ -e /usr/share/gocode/src/github.com/lib/pq ] || echo "golang-github-lib-pq-dev the lib/pq driver"
    missing_managers "$(postgresql_major)"
    have barman-cloud-wal-archive || echo "barman-cli-cloud an archiver that takes its credentials from the environment"
    have etcd || echo "etcd-server Patroni's store (not started as a service)"
    /usr/bin/python3 -c 'import ensurepip' 2>/dev/null || echo "python3-venv an environment for Patroni"
}

# The system's Python, because the account postgres has to run it.
install_patroni() {
    [ ! -x "$patroni/bin/patroni" ] || return 0
    say "installing Patroni from PyPI into $(readlink -m "$patroni")"
    /usr/bin/python3 -m venv "$patroni"
    with_progress "pip install patroni" "$patroni/bin/pip" install 'patroni[etcd3,psycopg2-binary]' ||
        fail "pip failed, its last lines are above"
}

# Without this Debian's package creates a cluster `main` and starts it on port 5432.
forbid_main_cluster() {
    [ -e "$drop_in" ] && return
    say "creating $drop_in (create_main_cluster = false)"
    mkdir -p "$(dirname "$drop_in")"
    printf '%s\n' '# Written by pgha: installing PostgreSQL creates and starts no cluster.' \
        'create_main_cluster = false' >"$drop_in"
}

# Packages start their services when installed; a policy of 101 forbids it (Debian policy 9.3.3).
# One of ours that is there already was left by an installation that was killed.
forbid_service_starts() {
    if [ -e "$policy" ] && ! grep -qxF "$policy_mark" "$policy"; then
        return
    fi
    trap 'stop_ticking; rm -f "$policy"' EXIT
    printf '%s\n' '#!/bin/sh' "$policy_mark" 'exit 101' >"$policy"
    chmod 755 "$policy"
}

install_packages() {
    [ "$(id -u)" -eq 0 ] || fail "--packages needs root"
    [ "$#" -gt 0 ] || fail "--packages needs the names of packages"
    # Ubuntu's needrestart would restart the services of this machine after it.
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    local lock=(-o DPkg::Lock::Timeout=120)
    # One dead repository among many need not be the one that has these packages.
    with_progress "apt-get update" apt-get "${lock[@]}" update -q ||
        say "apt-get update failed, its last lines are above; going on with the lists that are here"
    case " $* " in
    *" postgresql "*) forbid_main_cluster ;;
    esac
    forbid_service_starts
    with_progress "apt-get install $*" \
        apt-get "${lock[@]}" install -y -q --no-install-recommends "$@" ||
        fail "apt-get install failed, its last lines are above; not installed: $*"
    say "done"
}

# Cargo of an account is not in root's path, so this is asked before anybody becomes root.
require_rust() {
    local version
    if ! have cargo; then
        [ -z "${SUDO_USER:-}" ] || fail "no cargo in root's PATH: run this without sudo, it calls sudo itself"
        fail "no cargo in PATH: install Rust ${rust_min%.0} or newer (https://rustup.rs), then run this again"
    fi
    version=$(cargo --version | cut -d' ' -f2) || fail "cargo does not run, see above"
    printf '%s\n' "$rust_min" "$version" | sort -V -C ||
        fail "cargo is $version, needed is ${rust_min%.0} or newer: rustup update stable, or https://rustup.rs"
}

become_root_and_install() {
    if [ "$(id -u)" -eq 0 ]; then
        install_packages "$@"
    elif have sudo; then
        say "installing packages needs root: calling sudo"
        sudo -- bash "$self" --packages "$@" ||
            fail "not installed: $*" "as root, run: $self --packages $*"
    else
        fail "this user cannot install packages, and there is no sudo" \
            "as root, run: $self --packages $*" "then run this again as $(id -un)"
    fi
}

install_missing() {
    local wanted packages
    wanted=$(missing)
    [ -n "$wanted" ] || return 0
    mapfile -t packages < <(cut -d' ' -f1 <<<"$wanted")
    say "these packages are missing:"
    while read -r package reason; do
        printf '  %s: %s\n' "$package" "$reason"
    done <<<"$wanted"
    have apt-get || fail "this is neither Debian nor Ubuntu: install the like of them, then run this again"
    become_root_and_install "${packages[@]}"
    # A new system has package lists only now, and they show which of the optional packages exist.
    [ "$(missing)" = "$wanted" ] || install_missing
}

main() {
    case "$purpose" in
    build | cross | rpm | demo | test-main | test | bench) ;;
    --packages)
        shift
        install_packages "$@"
        exit
        ;;
    *)
        say "unknown purpose \`$purpose\`: expected build, cross, rpm, demo, test-main, test or bench" >&2
        exit 2
        ;;
    esac
    require_rust
    install_missing
    [[ $purpose != @(test|bench) ]] || install_patroni
}

main "$@"

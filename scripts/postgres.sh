#!/usr/bin/env bash
# Fetches the server programs of another major version of PostgreSQL than the distribution's, and prints the directory
# that has them: what PGHA_PG_BIN_DIR takes. Nothing is installed; they are kept in target/postgres.
#
#   scripts/postgres.sh MAJOR        13 to 18
set -euo pipefail

root=$(cd "$(dirname "$(readlink -f "$0")")/.." && pwd)
major=${1:-}
to=$root/target/postgres/$major

fail() {
    printf 'postgres: %s\n' "$@" >&2
    exit 1
}

[[ $major =~ ^1[3-8]$ ]] || fail "expected a major version from 13 to 18, got \`$major\`"

from_conda_forge() {
    command -v micromamba >/dev/null || fail "micromamba is missing: it fetches the programs from conda-forge"
    micromamba create --yes --quiet --prefix "$to" --channel conda-forge "postgresql=$major" >&2
}

# Out of Debian 11, with the libraries that later releases do not have any more. Nothing is installed.
from_debian_11() {
    local mirror package file
    command -v apt-get >/dev/null || fail "PostgreSQL 13 comes out of Debian's packages, and there is no apt-get"
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' | head -1)
    [ -n "$mirror" ] || fail "apt-get knows no mirror of Debian: run apt-get update"
    mkdir -p "$new"/{lists/partial,cache,root}
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bullseye main" >"$new/sources"
    local apt=(apt-get -qq -o Dir::Etc::SourceList="$new/sources" -o Dir::Etc::SourceParts=/dev/null
        -o Dir::State::Lists="$new/lists" -o Dir::Cache="$new/cache" -o APT::Sandbox::User="$(id -un)")
    "${apt[@]}" update >&2
    (cd "$new" && "${apt[@]}" download postgresql-13 postgresql-client-13 libicu67 libldap-2.4-2 libssl1.1 >&2)
    for package in "$new"/*.deb; do
        dpkg -x "$package" "$new/root"
    done
    python3 -m pip install --quiet --disable-pip-version-check --target "$new/tools" patchelf >&2 2>/dev/null ||
        fail "python3 with pip is missing: the programs find their libraries by it"
    for file in "$new"/root/usr/lib/postgresql/13/{bin,lib}/*; do
        # Scripts have none to find.
        "$new/tools/bin/patchelf" --force-rpath --set-rpath "\$ORIGIN/../../../x86_64-linux-gnu" "$file" 2>/dev/null || true
    done
    # Where the file is missing PostgreSQL compiles no queries; its library is as large as all the rest.
    rm "$new/root/usr/lib/postgresql/13/lib/llvmjit.so"
    mv "$new/root/usr" "$to"
    # Programs look for their files beside the place that they were built for.
    ln -s lib/postgresql/13/bin "$to/bin"
}

new=$to.unfinished
if [ ! -x "$to/bin/postgres" ] || [ -e "$new" ]; then
    rm -rf "$new" "$to"
    mkdir -p "$new"
    echo "postgres: fetching PostgreSQL $major" >&2
    if [ "$major" = 13 ]; then from_debian_11; else from_conda_forge; fi
    rm -rf "$new"
    # The tests run PostgreSQL as another user.
    chmod -R a+rX "$to"
fi
readlink -f "$to/bin"

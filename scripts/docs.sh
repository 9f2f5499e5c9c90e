#!/usr/bin/env bash
# Builds the manual into target/site, and checks its links and its search. Installs missing tools.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/.."

# CI runs as root, possibly in a clone that belongs to another user.
export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory GIT_CONFIG_VALUE_0=$PWD
book=$PWD/target/book
site=$PWD/target/site

# require NAME VERSION
require() {
    local prefix=$PWD/target/$1
    PATH=$prefix/bin:$PATH
    [[ $("$1" --version 2>/dev/null) != *"$2".* ]] || return 0
    echo "docs: installing $1 $2 into $prefix" >&2
    if command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$1=$2" >/dev/null
    else
        env -u RUSTFLAGS -u RUSTC_WORKSPACE_WRAPPER cargo install --locked --root "$prefix" --version "~$2" "$1"
    fi
}

require mdbook 0.5
require lychee 0.23
command -v node >/dev/null || scripts/install.sh --packages nodejs

# The site has the layout of the repository, so the same links work in both, including those to deploy/.
rm -rf "$book"
mkdir -p "$book/src"
scripts/pages.sh | xargs cp --parents --target-directory "$book/src"
cp docs/site/{book.toml,site.css} "$book"
{
    sed -E 's#\]\(#](docs/#; s#docs/\.\./##' docs/SUMMARY.md
    for page in docs/decisions/[0-9]*.md; do
        echo "  - [$(sed -n '1s/^# //p' "$page")]($page)"
    done
} >"$book/src/SUMMARY.md"
for page in docs/*.md docs/reference/*.md; do
    if [ "$page" != docs/SUMMARY.md ] && ! grep -qF "($page)" "$book/src/SUMMARY.md"; then
        echo "docs: $page is not in the navigation: add it to docs/SUMMARY.md" >&2
        exit 1
    fi
done
mdbook build --dest-dir "$site" "$book"

# Checks the sources too, because GitHub and mdBook derive anchors differently.
lychee --offline --include-fragments --no-progress --root-dir "$site" "$site/**/*.html" "$book/src/**/*.md"
git grep -ohE '\bdocs/[a-z/-]+\.md' -- crates deploy proto scripts | sort -u | xargs ls >/dev/null
node docs/site/check-search.js "$site"
echo "docs: open $site/index.html"

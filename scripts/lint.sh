#!/usr/bin/env bash
# Checks that no feature crate depends on another, and runs shellcheck, ruff and mypy on the scripts
# that .ci/unlinted does not list. It installs a linter that is missing.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/.."

features=(backup disk health major-upgrade notify routing)
for feature in "${features[@]}"; do
    if grep -Hf <(printf '^pgha-%s[. ]\n' "${features[@]}") "crates/pgha-$feature/Cargo.toml"; then
        echo "lint: features must not import each other; connect them in crates/pgha/src/daemon/features.rs" >&2
        exit 1
    fi
done

# lint PACKAGE COMMAND ARGUMENT...
lint() {
    local package=$1 PATH=$PWD/target/lint/bin:$PATH
    shift
    if ! command -v "$1" >/dev/null; then
        echo "lint: installing $package into target/lint" >&2
        python3 -m venv target/lint
        target/lint/bin/pip install --quiet --disable-pip-version-check "$package"
    fi
    "$@"
}

shell=() python=() typed=()
files=$(git -c safe.directory="$PWD" ls-files --cached --others --exclude-standard -- . ':!fixtures' ':!*.rs')
while IFS= read -r file; do
    [ -f "$file" ] || continue
    read -r -n 80 first <"$file" || true
    if [[ $file == *.sh || $first =~ ^#!.*sh($|\ ) ]]; then
        shell+=("$file")
    elif [[ $file == *.py || $first =~ ^#!.*python ]]; then
        python+=("$file")
        [[ $file =~ (^|/)(chaos-tests/|tests?/|test_) ]] || typed+=("$file")
    fi
done < <(grep -vxFf .ci/unlinted <<<"$files")

command -v shellcheck >/dev/null || scripts/install.sh --packages shellcheck
shellcheck --external-sources "${shell[@]}"
[ ${#python[@]} -eq 0 ] || lint 'ruff==0.14.*' ruff check --no-cache "${python[@]}"
[ ${#typed[@]} -eq 0 ] || lint 'mypy==1.18.*' mypy --strict --scripts-are-modules --cache-dir target/mypy "${typed[@]}"
echo "lint: checked ${#shell[@]} shell and ${#python[@]} Python scripts"

#!/usr/bin/env bash
# Lays out the files that the Debian package and the RPM have alike.
#
#   deploy/package/tree.sh PROGRAMS ROOT      PROGRAMS has pgha and pgha-ctl, for the processor that ARCH names
set -euo pipefail
programs=$(realpath "$1") root=$(realpath -m "$2")
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/arch.sh
. scripts/arch.sh
umask 022

run=()
! is_foreign || run=("qemu-$machine" -L "$sysroot")
share=$root/usr/share
mkdir -p "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d,man/man1,doc/pgha/examples}
for program in pgha pgha-ctl; do
    install -D -t "$root/usr/bin" "$programs/$program"
    "${run[@]}" "$root/usr/bin/$program" completions bash >"$share/bash-completion/completions/$program"
    "${run[@]}" "$root/usr/bin/$program" completions zsh >"$share/zsh/site-functions/_$program"
    "${run[@]}" "$root/usr/bin/$program" completions fish >"$share/fish/vendor_completions.d/$program.fish"
    "${run[@]}" "$root/usr/bin/$program" manual "$share/man/man1"
done
gzip -9 --no-name "$share"/man/man1/*
install -D -m 644 -t "$root/usr/lib/systemd/system" deploy/systemd/*.service
install -m 644 deploy/package/pgha.yml "$share/doc/pgha/examples/"
# The manual, and the examples for hosts, at the same places as here, so that links among them work.
scripts/pages.sh |
    grep -E '^(CHANGELOG.md|LICENSE|README.md|SECURITY.md|docs/|deploy/(ansible|barman|grafana|haproxy|keepalived|prometheus|systemd)/)' |
    grep -v -e ^docs/site/ -e '\.test\.yml$' |
    xargs cp --parents --no-preserve=mode -t "$share/doc/pgha"

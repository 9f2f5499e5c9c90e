#!/usr/bin/env bash
# Makes the RPM of programs that are built already, and prints its path.
#
#   deploy/rpm/build.sh PROGRAMS DIRECTORY [RELEASE]      for the processor that ARCH names
set -euo pipefail
programs=$(realpath "$1") place=$(realpath "$2")
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/arch.sh
. scripts/arch.sh

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
deploy/package/tree.sh "$programs" "$stage/tree"
rpmbuild --quiet -bb --target "$machine-linux" --define "_topdir $stage" --define "tree $stage/tree" \
    --define "pgha_version $version" --define "pgha_release ${3:-1}" \
    --define "_buildhost pgha" --define "use_source_date_epoch_as_buildtime 1" --define "clamp_mtime_to_source_date_epoch 1" \
    deploy/rpm/pgha.spec >&2
cp "$stage/RPMS/$machine"/*.rpm "$place/"
echo "$place/pgha-$version-${3:-1}.$machine.rpm"

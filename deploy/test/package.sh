#!/usr/bin/env bash
# One package, one command, a cluster: installs the package of target/dist on a fresh system, as the README says, and moves the
# primary by an order and by a crash. Then the same with the static programs. Needs docker.
#
#   ARCH=arm64 deploy/test/package.sh IMAGE      a system of that processor, with apt or dnf
#
# Another processor than this machine's takes qemu-user (tested: 10), registered with binfmt_misc.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/arch.sh
. scripts/arch.sh

# shellcheck disable=SC2016 # the shell of the demo expands them
play='
    sql() { psql -qAt -c "$1"; }
    sql "CREATE TABLE kept AS SELECT 42 AS answer"
    echo "== first query after $(($(date +%s) - BEGAN)) s"
    primary() { pgha-ctl status | sed -n "1s/.* primary \([^ ,]*\).*/\1/p"; }
    pgha-ctl switchover --yes
    pgha-ctl wait --timeout 120
    former=$(primary)
    kill -9 "$(cat "$PGHA_DEMO_DIR/$former/run/pgha.pid")"
    pgha-ctl wait primary --not "$former" --timeout 120
    pgha-ctl wait --timeout 120
    [ "$(sql "SELECT answer FROM kept")" = 42 ]'

# shellcheck disable=SC2016 # the shell of the container expands them
install='
    export BEGAN=$(date +%s) DEBIAN_FRONTEND=noninteractive
    [ "$(uname -m)" = "$MACHINE" ]
    if command -v apt-get >/dev/null; then
        apt-get update && apt-get install -y ./pgha_*_"$ARCH".deb
    else
        dnf install -y ./pgha-*."$MACHINE".rpm
    fi >/tmp/log 2>&1 || { tail -20 /tmp/log; exit 1; }
    echo "== installed after $(($(date +%s) - BEGAN)) s"
    pgha demo -- sh -ec "$PLAY"

    echo "== the static programs"
    tar --extract --strip-components=1 --directory /usr/local/bin --file pgha-*-linux-"$ARCH".tar.gz pgha/pgha pgha/pgha-ctl
    BEGAN=$(date +%s) /usr/local/bin/pgha demo -- sh -ec "$PLAY"'

docker run --rm --init --volume "$target/dist:/dist:ro" --workdir /dist \
    --env "PLAY=$play" --env "ARCH=$ARCH" --env "MACHINE=$machine" "$1" bash -ec "$install"
echo "pgha works on $1, $ARCH"

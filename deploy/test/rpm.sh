#!/usr/bin/env bash
# The life of the RPM on a host with systemd: installation, `pgha setup`, an upgrade, removal, and its return. The host is Debian
# with the program rpm, so this runs the package's own scripts, and package.sh what dnf makes of it. Needs docker and root;
# debian.sh makes the base image.
# shellcheck disable=SC2016 # the shell of the host expands them
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/arch.sh
. scripts/arch.sh

name=pgha-rpm-$$
scratch=$(mktemp -d)
trap 'docker rm --force "$name" >/dev/null; rm -rf "$scratch"' EXIT
on() { docker exec "$name" bash -euo pipefail -c "$1" || { echo "FAILED: $1" >&2 && exit 1; }; }
section() { echo "-- $*"; }
sql() { on "su postgres -c \"psql -h /var/lib/pgha/run -p 5433 -qAtc '$1'\""; }

scripts/install.sh rpm
[ -e "$target/programs/$ARCH/pgha" ] || scripts/programs.sh
for release in 1 2; do
    mv "$(deploy/rpm/build.sh "$target/programs/$ARCH" "$scratch" "$release")" "$scratch/$release.rpm"
done
docker buildx build --quiet --load --tag pgha-test-systemd - <deploy/test/systemd.Dockerfile >/dev/null
docker run --detach --pull never --name "$name" --volume "$scratch:/packages:ro" --cap-add SYS_ADMIN --tmpfs /run --tmpfs /run/lock \
    --volume /sys/fs/cgroup:/sys/fs/cgroup:rw --cgroupns host pgha-test-systemd >/dev/null
on 'until test -S /run/systemd/private; do sleep 0.1; done; systemctl is-system-running --wait >/dev/null || true'

section "installation makes the account, and starts nothing"
on 'apt-get install -y -qq --no-install-recommends rpm libssl3 >/dev/null 2>&1; rpm --install --nodeps /packages/1.rpm 2>/dev/null'
on 'id postgres && ! systemctl --quiet is-active pgha'

section "setup"
on 'DEBIAN_FRONTEND=noninteractive apt-get install -y -qq postgresql >/dev/null 2>&1'
on 'pgha setup --yes --name db1 --peers "db1=$(hostname -i)" >/dev/null && pgha-ctl wait'
sql 'CREATE TABLE kept AS SELECT 42'

section "an upgrade stops nothing, and asks the sidecar to make room"
started=$(sql 'SELECT pg_postmaster_start_time()')
on 'rpm --upgrade --nodeps /packages/2.rpm 2>/dev/null; systemctl --quiet is-enabled pgha
    timeout 60 sh -c "until journalctl --unit pgha | grep -q \"received SIGUSR2\"; do sleep 1; done"'
[ "$(sql 'SELECT pg_postmaster_start_time()')" = "$started" ]

section "removal stops it, and it returns with its data"
on 'rpm --erase pgha; ! pgrep -u postgres -x "pgha|postgres" && test ! -e /usr/share/doc/pgha'
on 'rpm --install --nodeps /packages/2.rpm 2>/dev/null; pgha-ctl wait'
[ "$(sql 'TABLE kept')" = 42 ]
echo "the RPM works"

# Hosts that are containers with systemd, for the tests of the Debian package. Source this from the top of the repository, after
# setting `topic`, and `manual` to the page whose commands are run. KEEP=1 leaves the containers.
# shellcheck shell=bash disable=SC2154 # the caller sets them

cache=${CARGO_TARGET_DIR:-target}/deploy
base=debian:bookworm-slim
image=pgha-test-systemd
name=pgha-$topic-$$
subnet=172.31.199
hosts=(db1 db2 db3)
scratch=$(mktemp -d)

say() { printf '%s %s: %s\n' "$(date +%T)" "$topic" "$*"; }
fail() {
    say "FAILED: $*" >&2
    exit 1
}

clean_up() {
    if [ -z "${KEEP:-}" ]; then
        docker rm --force "${hosts[@]/#/$name-}" "$name-db4" >/dev/null 2>&1 || true
        docker volume rm "$name" >/dev/null 2>&1 || true
        docker network rm "$name" >/dev/null 2>&1 || true
    fi
    rm -rf "$scratch"
}
trap clean_up EXIT

# Runs a command on a host as root.
on() { docker exec --interactive "$name-$1" bash -c "$2"; }

# Runs commands on a host as somebody at a terminal does, who answers each question with `y`.
typed() {
    [ -n "$2" ] || fail "the page has other commands"
    on "$1" 'cat >/root/typed' <<<"$2"
    on "$1" 'while sleep 1; do echo y; done | DEBIAN_FRONTEND=noninteractive SYSTEMD_PAGER= script -qec "bash -e /root/typed" /dev/null' \
        >"$scratch/$1.log" 2>&1 </dev/null || fail "$1: $2: $(tail -20 "$scratch/$1.log")"
}

# The page with the addresses of this test, and without the indentation of list items.
text() { sed "s/10\.0\.0\./$subnet./g; s/^   //" "$manual"; }
# The command of a block that begins so.
page() { text | grep "^$1" | sed -n '1{s/ *#.*//;p}'; }
# The command in a sentence or a table that begins so.
quoted() { text | grep -o "\`$1[^\`]*\`" | sed -n '1s/`//gp'; }
# The first block of commands under a heading, or the one with this number.
block() {
    text | awk -v heading="## $1" -v wanted="${2:-1}" '/^## / { here = index($0, heading) == 1 }
        /^```/ { inside = here && $0 == "```sh" && ++number == wanted; next }
        inside'
}

base_image() {
    docker image inspect "$base" >/dev/null 2>&1 && return
    local root=$scratch/root tarball=$cache/debian-bookworm.tar.gz
    if [ ! -e "$tarball" ]; then
        say "making a base image"
        command -v debootstrap >/dev/null || fail "no debootstrap: \`apt install debootstrap\`"
        debootstrap --variant=minbase bookworm "$root" >"$scratch/log" || fail "$(tail -3 "$scratch/log")"
        mkdir -p "$cache"
        tar -C "$root" -czf "$tarball.new" .
        mv "$tarball.new" "$tarball"
    fi
    docker import --change 'CMD ["bash"]' "$tarball" "$base" >/dev/null
}

# Builds the package twice, as two revisions of one version.
packages() {
    cargo build --workspace --bins --locked
    local revision
    for revision in 1 2; do
        DPKG_DEB_COMPRESSOR_LEVEL=0 deploy/debian/build.sh "${CARGO_TARGET_DIR:-target}/debug" "$scratch" "$revision" >"$scratch/path"
        mv "$(cat "$scratch/path")" "$scratch/pgha_$revision.deb"
    done
}

start_host() {
    docker run --detach --pull never --name "$name-$1" --hostname "$1" --network "$name" --ip "$subnet.${1#db}" \
        --cap-add SYS_ADMIN --tmpfs /run --tmpfs /run/lock --volume /sys/fs/cgroup:/sys/fs/cgroup:rw --cgroupns host \
        --volume "$name:/srv" "$image" >/dev/null
    # The first seconds of systemd are no time for apt. A container is always `degraded`.
    on "$1" 'until test -S /run/systemd/private; do sleep 0.1; done; systemctl is-system-running --wait' >/dev/null || true
}

fails() { ! "$@"; }
soon() {
    local end=$((SECONDS + 60))
    until "$@"; do
        [ "$SECONDS" -lt "$end" ] || fail "in vain: $*"
        sleep 1
    done
}

# Runs a function for each host at the same time.
everywhere() {
    local host jobs=()
    for host in "${hosts[@]}"; do
        "$1" "$host" "${@:2}" &
        jobs+=($!)
    done
    for host in "${jobs[@]}"; do wait "$host"; done
}

primary() { on db1 'pgha-ctl status' | awk '$2 == "primary" { print $1 }'; }

# Builds the package and the image, and starts the hosts.
start_hosts() {
    say "building the package"
    packages
    base_image
    docker build --quiet --tag "$image" - <deploy/test/systemd.Dockerfile >"$scratch/log" 2>&1 || fail "$(tail -3 "$scratch/log")"
    docker network create --subnet "$subnet.0/24" --gateway "$subnet.254" "$name" >/dev/null

    say "starting three hosts"
    everywhere start_host
}

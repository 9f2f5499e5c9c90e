#!/usr/bin/env bash
# Runs the job of deploy/nomad on three hosts, each with Nomad, Consul and a Docker engine of its own in a network namespace.
# Needs root, docker with the image pgha/postgres, and micromamba, which fetches Nomad.
set -euo pipefail
cd "$(dirname "$0")/../.."
cache=$(realpath "${CARGO_TARGET_DIR:-target}")/deploy
net=pgha-nomad-$$
image=pgha/postgres:test-$$ # Nomad asks a registry for an image without a tag.
scratch=$(mktemp -d)
password="S3cure#42 \"it's\" <\\n>&"

section() { echo "-- $* (after $SECONDS s)"; }
fail() {
    echo "FAILED: $*" >&2
    nomad job status postgres >&2 || true
    ctl status >&2 || true
    tail -n 5 "$scratch"/n?/*.log >&2
    exit 1
}
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$3\", found \"$2\""; }
on() { nsenter --net="/run/netns/$net-$1" "${@:2}"; }
engine() { docker --host "unix://$scratch/$1/docker.sock" "${@:2}"; }
nomad() { on n1 env NOMAD_ADDR=http://10.0.0.1:4646 NOMAD_CLI_SHOW_HINTS=0 "$cache/nomad/bin/nomad" "$@"; }
ctl() { nomad alloc exec -job postgres pgha-ctl "$@" </dev/null; }
# As an application that asks Consul for the name.
sql() {
    engine n1 run --rm --pull never --network host --env "PGPASSWORD=$password" --env PGCONNECT_TIMEOUT=20 "$image" \
        psql --no-psqlrc -qAt -h "$1.service.consul" -p "$2" -U postgres -c "$3"
}
clean_up() {
    local host pid
    for host in n1 n2 n3; do
        kill "$(cat "$scratch/$host/nomad.pid")" "$(cat "$scratch/$host/consul.pid")" || true
        engine "$host" ps --all --quiet | xargs --no-run-if-empty docker --host "unix://$scratch/$host/docker.sock" rm --force
        pid=$(cat "$scratch/$host/docker.pid") && kill "$pid" && tail --pid="$pid" --follow /dev/null
        # Nomad leaves what reads the logs of its tasks.
        ip netns pids "$net-$host" | xargs --no-run-if-empty kill
        ip netns delete "$net-$host"
    done >/dev/null 2>&1
    ip netns delete "$net" || true
    awk -v own="$scratch/" 'index($2, own) == 1 { print $2 }' /proc/mounts | xargs --no-run-if-empty umount
    docker image rm "$image" >/dev/null || true
    rm -rf "$scratch"
}
trap clean_up EXIT

# Nomad from conda-forge, and Consul from Debian 11, which was the last one to have it.
programs() {
    [ -x "$cache/nomad/bin/nomad" ] || micromamba create --yes --quiet --prefix "$cache/nomad" --channel conda-forge nomad >/dev/null
    [ -x "$cache/consul/usr/bin/consul" ] && return
    local lists=$scratch/apt options mirror
    mkdir -p "$lists"/{sources,lists/partial,cache/archives/partial}
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' | head -1)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bullseye main" >"$lists/sources/bullseye.list"
    options=(-o Dir::Etc::sourcelist=/dev/null -o "Dir::Etc::sourceparts=$lists/sources" -o "Dir::State::lists=$lists/lists"
        -o "Dir::Cache=$lists/cache" -o Dir::State::status=/dev/null)
    apt-get "${options[@]}" update --quiet=2 2>/dev/null
    (cd "$lists" && apt-get "${options[@]}" download consul >/dev/null 2>&1)
    dpkg --extract "$lists"/consul_*.deb "$cache/consul"
}

network() {
    local host
    ip netns add "$net"
    ip -n "$net" link add bridge type bridge
    ip -n "$net" link set bridge up
    for host in n1 n2 n3; do
        ip netns add "$net-$host"
        ip -n "$net" link add "$host" type veth peer name eth0 netns "$net-$host"
        ip -n "$net" link set "$host" master bridge up
        ip -n "$net-$host" link set lo up
        ip -n "$net-$host" link set eth0 up
        ip -n "$net-$host" address add "10.0.0.${host#n}/24" dev eth0
    done
}

# The engine of a host, which asks Consul for names.
start_engine() {
    local own=$scratch/$1
    mkdir -p "$own"
    echo "nameserver 127.0.0.1" >"$own/resolv.conf"
    echo '{}' >"$own/docker.json"
    setsid nsenter --net="/run/netns/$net-$1" unshare --mount sh -c "mount --bind $own/resolv.conf /etc/resolv.conf && exec \"\$@\"" - \
        dockerd --config-file "$own/docker.json" --data-root "$own/docker" --exec-root "$own/run" --pidfile "$own/docker.pid" \
        --host "unix://$own/docker.sock" --storage-driver "$(docker info --format '{{.Driver}}')" --bridge none --iptables=false \
        >"$own/docker.log" 2>&1 </dev/null &
    disown
    until engine "$1" info >/dev/null 2>&1; do sleep 0.2; done
}

# Nomad and Consul of a host. The first one has the servers.
start_agents() {
    local own=$scratch/$1 is_server=false role=(-retry-join 10.0.0.1)
    if [ "$1" = n1 ]; then is_server=true role=(-server -bootstrap-expect 1); fi
    cat >"$own/nomad.hcl" <<END
name = "$1"
data_dir = "$own/nomad"
bind_addr = "10.0.0.${1#n}"
disable_update_check = true
server {
  enabled = $is_server
  bootstrap_expect = $([ "$1" = n1 ] && echo 1 || echo 0)
}
client {
  enabled = true
  servers = ["10.0.0.1"]
  network_interface = "eth0"
  options = { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean" }
}
plugin "docker" {
  config {
    endpoint = "unix://$own/docker.sock"
  }
}
END
    setsid nsenter --net="/run/netns/$net-$1" "$cache/consul/usr/bin/consul" agent "${role[@]}" -node "$1" -data-dir "$own/consul" \
        -bind "10.0.0.${1#n}" -client 127.0.0.1 -dns-port 53 -hcl 'disable_update_check = true' >"$own/consul.log" 2>&1 </dev/null &
    echo $! >"$own/consul.pid"
    disown
    # The engine has to see what Nomad mounts for the secrets of a task.
    setsid nsenter --target "$(cat "$own/docker.pid")" --net --mount \
        "$cache/nomad/bin/nomad" agent -config "$own/nomad.hcl" >"$own/nomad.log" 2>&1 </dev/null &
    echo $! >"$own/nomad.pid"
    disown
}

# A busy machine keeps a member waiting for longer than the lease lasts by default.
run() { nomad job run -var "image=$image" -var settings=lease_ms=6000 "$@" >"$scratch/n1/run.log" || fail "nomad job run"; }

section "three hosts"
programs
network
docker tag pgha/postgres "$image"
start_engine n1
docker save "$image" | engine n1 load >/dev/null
for host in n2 n3; do
    mkdir -p "$scratch/$host/docker"
    cp -a "$scratch/n1/docker"/{fuse-overlayfs,overlay2,image} "$scratch/$host/docker" 2>/dev/null || true
    start_engine "$host"
done
for host in n1 n2 n3; do start_agents "$host"; done
until [ "$(nomad node status 2>/dev/null | grep -c ready)" = 3 ]; do sleep 0.5; done
secret=$(engine n1 run --rm --pull never "$image" pgha secret new)
for host in n1 n2 n3; do nomad volume create deploy/nomad/volume.hcl >/dev/null 2>&1 || fail "a volume for $host"; done
nomad var put nomad/jobs/postgres "password=$password" "secret=$secret" >/dev/null 2>&1

section "a new cluster"
run deploy/nomad/postgres.nomad.hcl
sql postgres 5432 "CREATE TABLE kept AS SELECT 1 AS id"
expect "postgres-read leads to a replica" "$(sql postgres-read 7432 'SELECT pg_is_in_recovery()')" t
ctl status >/dev/null || fail "nomad alloc exec"

section "an update, one member after the other"
sed 's/# args .*/args = ["-c", "work_mem=8MB"]/' deploy/nomad/postgres.nomad.hcl >"$scratch/update.hcl"
run "$scratch/update.hcl"
expect "work_mem" "$(sql postgres 5432 'SHOW work_mem')" 8MB
expect "rows" "$(sql postgres 5432 'SELECT count(*) FROM kept')" 1

section "the job is stopped, and runs again"
nomad job stop postgres >/dev/null 2>&1
run deploy/nomad/postgres.nomad.hcl
expect "rows" "$(sql postgres 5432 'SELECT count(*) FROM kept')" 1
section "the job works"

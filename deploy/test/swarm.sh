#!/usr/bin/env bash
# Runs deploy/swarm/stack.yaml on a swarm of three hosts, which are Docker engines in network namespaces of their own: one host is
# lost, and all servers are made anew. The image is the argument, or pgha/postgres. Needs root.
set -euo pipefail
image=${1:-pgha/postgres}
stack=$(realpath "$(dirname "$0")/../swarm/stack.yaml")
name=pghasw$$
subnet=172.31.178
scratch=$(mktemp -d)
hosts=(1 2 3)

# Runs docker on a host.
on() { docker --host "unix://$scratch/$1/sock" "${@:2}"; }
# Runs a command in the network of a host; 0 is the switch between them.
net() { nsenter --net="/run/netns/$name-$1" "${@:2}"; }
cleanup() {
    for host in "${hosts[@]}"; do on "$host" swarm leave --force >/dev/null 2>&1 || true; done
    for host in "${hosts[@]}"; do
        local pid
        pid=$(cat "$scratch/$host/pid" 2>/dev/null) || continue
        kill "$pid" && tail --pid="$pid" --follow /dev/null
    done
    for host in 0 "${hosts[@]}"; do ip netns delete "$name-$host" || true; done
    awk -v dir="$scratch/" 'index($2, dir) == 1 { print $2 }' /proc/mounts | sort -r | xargs --no-run-if-empty umount --lazy
    rm -rf "$scratch"
}
trap cleanup EXIT

fail() {
    echo "FAILED: $*" >&2
    on 1 service ps --no-trunc db_postgres >&2 || true
    on 1 service logs --tail 20 db_postgres 2>&1 | grep -v ' LOG: ' >&2 || true
    exit 1
}
section() { echo "-- $* (after $SECONDS s)"; }
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$3\", found \"$2\""; }
soon() {
    local end=$((SECONDS + 240))
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || fail "in vain: $*"
        sleep 1
    done
}
ctl() { on "$1" exec "$(on "$1" ps --quiet --filter name=db_postgres)" pgha-ctl "${@:2}"; }
# As an application, by the port of a host.
sql() { net "$1" env PGPASSWORD=secret PGCONNECT_TIMEOUT=5 psql --no-psqlrc -qAt -h "$subnet.$1" -U postgres -c "$2"; }
deploy() {
    # Nested daemons cannot raise the limit.
    MEMLOCK=65536 IMAGE=$image PGHA_INITIAL=lease_ms=6000 on 1 stack deploy --resolve-image never --compose-file "$stack" db >/dev/null 2>&1 ||
        fail "docker stack deploy"
}

section "three hosts"
docker save "$image" >"$scratch/image.tar"
echo '{}' >"$scratch/engine.json"
ip netns add "$name-0"
net 0 ip link add switch type bridge
net 0 ip link set switch up
for host in "${hosts[@]}"; do
    mkdir "$scratch/$host"
    ip netns add "$name-$host"
    net 0 ip link add "to$host" type veth peer name eth0 netns "$name-$host"
    net 0 ip link set "to$host" master switch up
    net "$host" ip link set lo up
    net "$host" ip address add "$subnet.$host/24" dev eth0
    net "$host" ip link set eth0 up
    net "$host" ip route add default via "$subnet.254"
    DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1 net "$host" unshare --uts sh -c 'hostname "$1" && shift && exec "$@"' - "host$host" \
        dockerd --config-file "$scratch/engine.json" --host "unix://$scratch/$host/sock" --pidfile "$scratch/$host/pid" \
        --data-root "$scratch/$host/data" --exec-root "$scratch/$host/exec" --containerd-namespace "$name-$host" \
        --containerd-plugins-namespace "$name-plugins-$host" --storage-driver "$(docker info --format '{{.Driver}}')" --bridge none \
        >"$scratch/$host/log" 2>&1 </dev/null &
done
for host in "${hosts[@]}"; do
    soon on "$host" info
    on "$host" load --quiet --input "$scratch/image.tar" >/dev/null
done
on 1 swarm init --advertise-addr "$subnet.1" >/dev/null
token=$(on 1 swarm join-token --quiet worker)
for host in 2 3; do on "$host" swarm join --token "$token" "$subnet.1:2377" >/dev/null; done

section "a server on each"
echo secret | on 1 secret create postgres_password - >/dev/null
docker run --rm --pull never "$image" pgha secret new | on 1 secret create pgha_secret - >/dev/null
deploy
soon ctl 1 wait
section "healthy"
sql 1 "CREATE TABLE kept AS SELECT 1 AS id"
for host in "${hosts[@]}"; do expect "port 5432 of host$host leads to a replica" "$(sql "$host" 'SELECT pg_is_in_recovery()')" f; done

section "the host of the primary is lost"
lost=$(ctl 1 --output json status | sed -n 's/.*"primary": *"host\([1-3]\)".*/\1/p' | head -1)
net 0 ip link set "to$lost" down
other=$((lost % 3 + 1))
soon sql $other "INSERT INTO kept VALUES (2)"
net 0 ip link set "to$lost" up
soon ctl "$other" wait
expect "rows by the host that is back" "$(sql "$lost" 'SELECT count(DISTINCT id) FROM kept')" 2

section "all are made anew, with other addresses"
on 1 stack rm db >/dev/null
gone() { [ -z "$(on 1 ps --quiet)$(on 2 ps --quiet)$(on 3 ps --quiet)$(on 1 network ls --quiet --filter name=db_default)" ]; }
soon gone
deploy
soon ctl 2 wait
expect "rows" "$(sql 2 'SELECT count(DISTINCT id) FROM kept')" 2

section "services with the names of PostDock"
on 1 stack rm db >/dev/null
soon gone
cat >"$scratch/postdock.yaml" <<YAML
version: "3.8"
x-node: &node
  image: $image
  deploy: {endpoint_mode: dnsrr}
services:
  pgmaster:
    <<: *node
    environment:
      PARTNER_NODES: pgmaster,pgslave1
      CLUSTER_NODE_NETWORK_NAME: pgmaster
      POSTGRES_PASSWORD: 123
      PGHA_INITIAL: lease_ms=6000
  pgslave1:
    <<: *node
    environment:
      PARTNER_NODES: pgmaster,pgslave1
      CLUSTER_NODE_NETWORK_NAME: pgslave1
      REPLICATION_PRIMARY_HOST: pgmaster
YAML
on 1 stack deploy --resolve-image never --compose-file "$scratch/postdock.yaml" db >/dev/null 2>&1 || fail "docker stack deploy"
streams() {
    local host container
    for host in "${hosts[@]}"; do
        container=$(on "$host" ps --quiet --filter name=db_pgslave1)
        [ -n "$container" ] && [[ "$(on "$host" exec "$container" pgha-ctl status)" == *"pgslave1 "*streaming* ]] && return
    done
    return 1
}
soon streams
section "the stacks work"

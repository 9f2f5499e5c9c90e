# A PostgreSQL server on every node of a Docker Swarm, of which one is the primary:
#
#   openssl rand -hex 16 | docker secret create postgres_password -
#   docker run --rm pgha/postgres pgha secret new | docker secret create pgha_secret -
#   docker stack deploy --compose-file stack.yaml db
#
#   NODE:5432    always routes to the primary, on every node
#   NODE:8432    reaches the primary directly, for the strings that `pgha-ctl dsn` prints
#   NODE:7432    balances reads across the replicas
#
# All settings: docs/install-container.md
version: "3.8"

services:
  postgres:
    # Every node needs the image: push it to your registry, or load it on each node.
    image: ${IMAGE:-pgha/postgres}
    hostname: "{{.Node.Hostname}}"
    stop_grace_period: 40s
    # Lets the sidecar lock its memory.
    ulimits:
      memlock: ${MEMLOCK:--1}
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres_password
      PGHA_SECRET_FILE: /run/secrets/pgha_secret
      PGHA_DISCOVER: tasks.postgres:7400
      # Number of members that form the cluster on the first start: the number of nodes, but at most 7.
      PGHA_EXPECT: ${EXPECT:-3}
      # Remove a member that is unreachable for a day. It rejoins if it starts again.
      PGHA_INITIAL: ${PGHA_INITIAL:-member_ttl=1d}
      # POSTGRES_USER: app
      # POSTGRES_DB: shop
      # PGHA_LOG_LEVEL: info
    # command: -c shared_buffers=1GB
    secrets:
      - {source: postgres_password, target: postgres_password, uid: "999", gid: "999", mode: 0400}
      - {source: pgha_secret, target: pgha_secret, uid: "999", gid: "999", mode: 0400}
    # Swarm lists only healthy tasks in DNS, but the members must discover each other to become healthy.
    healthcheck: {disable: true}
    volumes:
      # A local volume on each node.
      - data:/var/lib/postgresql/data
    ports:
      - {target: 5432, published: 5432, mode: host}
      - {target: 7432, published: 7432, mode: host}
      - {target: 8432, published: 8432, mode: host}
    deploy:
      mode: global
      endpoint_mode: dnsrr
      # placement: {constraints: [node.labels.postgres == true]}
      update_config: {parallelism: 1, order: stop-first, delay: 60s}

volumes:
  data:

secrets:
  postgres_password: {external: true}
  pgha_secret: {external: true}

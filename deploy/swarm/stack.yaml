# A PostgreSQL server on every node of a Docker Swarm, of which one is the primary:
#
#   openssl rand -hex 16 | docker secret create postgres_password -
#   docker run --rm pgha/postgres pgha secret new | docker secret create pgha_secret -
#   docker stack deploy --compose-file stack.yaml db
#
#   NODE:5432    always leads to the primary, on every node
#   NODE:7432    spreads reads over the replicas
#
# All settings: docs/install-container.md
version: "3.8"

services:
  postgres:
    # Every node needs the image: push it to a registry of yours, or load it on each.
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
      # So many servers form the cluster at the first start: all nodes, of more than seven the first seven.
      PGHA_EXPECT: ${EXPECT:-3}
      # A node that has left the swarm is taken out after a day, and comes back when it runs again.
      PGHA_INITIAL: ${PGHA_INITIAL:-member_ttl=1d}
      # POSTGRES_USER: app
      # POSTGRES_DB: shop
      # PGHA_LOG_LEVEL: info
    # command: -c shared_buffers=1GB
    secrets:
      - {source: postgres_password, target: postgres_password, uid: "999", gid: "999", mode: 0400}
      - {source: pgha_secret, target: pgha_secret, uid: "999", gid: "999", mode: 0400}
    # Swarm tells the servers of each other only once they are healthy, which they become together.
    healthcheck: {disable: true}
    volumes:
      # One of each node.
      - data:/var/lib/postgresql/data
    ports:
      - {target: 5432, published: 5432, mode: host}
      - {target: 7432, published: 7432, mode: host}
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

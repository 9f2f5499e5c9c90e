# A PostgreSQL cluster: `docker compose up --detach --wait` starts three servers, of which one is the primary.
# Set POSTGRES_PASSWORD first, in the environment or in `.env`.
#
#   localhost:5432    always routes to the primary
#   localhost:5433    balances reads across the replicas
#
# `docker compose up --detach --no-recreate --scale postgres=5` adds two replicas, and `--scale postgres=3` removes them.
# All settings: docs/install-container.md

x-member: &member
  image: pgha/postgres
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
    # args: {PG_MAJOR: 17}
  restart: always
  stop_grace_period: 40s
  # Lets the sidecar lock its memory. Rootless Docker refuses it; a `mem_limit` on a host without swap protects it too.
  # ulimits: {memlock: -1}
  networks:
    default:
      aliases: [members]
  volumes:
    # Each member uses its own directory in this volume. The first member generates the cluster secret there.
    - data:/var/lib/postgresql/data
    # - ./scripts:/docker-entrypoint-initdb.d:ro

x-environment: &environment
  POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it to the password of the superuser}
  PGHA_DISCOVER: members:7400
  PGHA_SHARED_VOLUME: "true"
  # Remove a member that is unreachable for 2 minutes. It rejoins if it starts again.
  PGHA_INITIAL: ${PGHA_INITIAL:-member_ttl=2min}
  # POSTGRES_PASSWORD_FILE: /run/secrets/password
  # POSTGRES_USER: app
  # POSTGRES_DB: shop
  # POSTGRES_INITDB_ARGS: --locale=de_DE.utf8
  # POSTGRES_INITDB_WALDIR: /wal
  # POSTGRES_HOST_AUTH_METHOD: scram-sha-256
  # PGHA_EXPECT: 3
  # PGHA_LOG_LEVEL: info

services:
  postgres:
    <<: *member
    scale: 3
    environment:
      <<: *environment
      # Enables PgBouncer at postgres:6432 for other containers on this network.
      # PGHA_POOLER_LISTEN: 0.0.0.0:6432
      # PGHA_POOLER_MODE: session
    # command: -c shared_buffers=1GB -c work_mem=16MB

  # A witness that publishes the cluster's ports on the host. It stores no data.
  entry:
    <<: *member
    environment:
      <<: *environment
      PGHA_WITNESS: "true"
    ports:
      - 127.0.0.1:${PORT:-5432}:5432
      - 127.0.0.1:${READ_PORT:-5433}:7432
      # - 127.0.0.1:8008:8008    # health and metrics

volumes:
  data:

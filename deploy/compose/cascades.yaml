# A primary and two branches of replicas: `docker compose --file cascades.yaml up --detach --wait` starts all five.
# Set POSTGRES_PASSWORD and REPLICATION_PASSWORD first, in the environment or in `.env`.
#
#   db1 ─┬─ db2 ─── db3
#        └─ db4 ─── db5
#
#   localhost:5432    always routes to the primary, through db1; 5442 does so through db2
#   localhost:5433    balances reads across the replicas
#
# Each server streams from its REPLICATION_PRIMARY_HOST, or from the primary while that host is unavailable.
# All settings: docs/install-container.md and deploy/compose/README.md

x-server: &server
  image: pgha/postgres
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  restart: always
  stop_grace_period: 40s
  # Lets the sidecar lock its memory. Rootless Docker refuses it; a `mem_limit` on a host without swap protects it too.
  # ulimits: {memlock: -1}
  healthcheck:
    test: pg_isready --quiet --host 127.0.0.1

x-environment: &environment
  # The cluster secret, which authenticates the members to each other, is derived from this password.
  REPLICATION_PASSWORD: ${REPLICATION_PASSWORD:?set it to a long random value}
  # PGHA_LOG_LEVEL: info

services:
  # This member initializes the database on the first start.
  db1:
    <<: *server
    environment:
      <<: *environment
      CLUSTER_NODE_NETWORK_NAME: db1
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it to the password of the superuser}
      # POSTGRES_USER: app
      # POSTGRES_DB: shop
      # CONFIGS: shared_buffers:1GB,work_mem:16MB
      PARTNER_NODES: db1,db2,db4
    ports:
      - 127.0.0.1:${PORT:-5432}:5432
      - 127.0.0.1:${READ_PORT:-5433}:7432
    volumes: [db1:/var/lib/postgresql/data]

  db2:
    <<: *server
    environment:
      <<: *environment
      CLUSTER_NODE_NETWORK_NAME: db2
      REPLICATION_PRIMARY_HOST: db1
      PARTNER_NODES: db1,db2,db4
    ports:
      - 127.0.0.1:${SECOND_PORT:-5442}:5432
    volumes: [db2:/var/lib/postgresql/data]

  db3:
    <<: *server
    environment:
      <<: *environment
      CLUSTER_NODE_NETWORK_NAME: db3
      REPLICATION_PRIMARY_HOST: db2
      # Among equally up-to-date replicas, the one with the highest priority is promoted.
      NODE_PRIORITY: 50
    volumes: [db3:/var/lib/postgresql/data]

  db4:
    <<: *server
    environment:
      <<: *environment
      CLUSTER_NODE_NETWORK_NAME: db4
      REPLICATION_PRIMARY_HOST: db1
      PARTNER_NODES: db1,db2,db4
    volumes: [db4:/var/lib/postgresql/data]

  db5:
    <<: *server
    environment:
      <<: *environment
      CLUSTER_NODE_NETWORK_NAME: db5
      REPLICATION_PRIMARY_HOST: db4
      NODE_PRIORITY: 50
    volumes: [db5:/var/lib/postgresql/data]

volumes:
  db1:
  db2:
  db3:
  db4:
  db5:

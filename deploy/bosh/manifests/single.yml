# One PostgreSQL server
name: postgres

releases:
  - {name: pgha, version: latest}

stemcells:
  - {alias: default, os: ubuntu-jammy, version: latest}

update: {canaries: 1, max_in_flight: 1, canary_watch_time: 1000-600000, update_watch_time: 1000-600000}

variables:
  - {name: postgres_password, type: password}
  - {name: app_password, type: password}

instance_groups:
  - name: postgres
    instances: 1
    azs: [z1]
    networks: [{name: default}]
    stemcell: default
    vm_type: default
    persistent_disk: 10240
    jobs:
      - name: postgres
        release: pgha
        # Do not link to other PostgreSQL servers in this deployment.
        consumes: {db: nil}
        properties:
          postgres:
            password: ((postgres_password))
            config: {max_connections: 500}
            users:
              - {username: app, password: ((app_password))}
            databases:
              - {name: app, users: [app], extensions: [citext]}

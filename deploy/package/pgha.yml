# An example of /etc/pgha/pgha.yml, which `pgha setup` writes. All keys: /usr/share/doc/pgha/docs/reference/configuration.md
# A change acts after `systemctl restart pgha`.

cluster: main
# Unique in the cluster.
name: db1
# All members, this one included; the same on each.
peers:
  db1: 10.0.0.1:7400
  db2: 10.0.0.2:7400
  db3: 10.0.0.3:7400
# The same on every member.
secret_file: /var/lib/pgha/secret

# For this member's PostgreSQL alone. What all members share is in `pgha-ctl settings`.
#postgres.parameters:
#  shared_buffers: 8GB
#  shared_preload_libraries: pg_stat_statements

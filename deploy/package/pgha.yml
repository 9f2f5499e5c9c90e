# An example of /etc/pgha/pgha.yml, which `pgha setup` writes. All keys: /usr/share/doc/pgha/docs/reference/configuration.md
# To apply a change, run `systemctl kill --kill-who=main --signal=USR2 pgha` on one host at a time, the primary last.

cluster: main
# Member name, unique in the cluster.
name: db1
# All members, including this one. Must be the same on every member.
peers:
  db1: 10.0.0.1:7400
  db2: 10.0.0.2:7400
  db3: 10.0.0.3:7400
# File containing the cluster secret, which must be the same on every member.
secret_file: /var/lib/pgha/secret

# PostgreSQL parameters for this member only. Use `pgha-ctl settings` for cluster-wide values.
#postgres.parameters:
#  shared_buffers: 8GB
#  shared_preload_libraries: pg_stat_statements

# A virtual IP, ((vip)), provided by HAProxy and keepalived on each PostgreSQL instance
- type: replace
  path: /instance_groups/name=postgres/jobs/-
  value:
    name: haproxy
    release: pgha
    consumes: {db: {from: db}}

- type: replace
  path: /instance_groups/name=postgres/jobs/-
  value:
    name: keepalived
    release: pgha
    properties: {vip: ((vip))}

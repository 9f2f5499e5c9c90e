postgres:
  image: registry.example.com/pgha/postgres
  tag: 15
  replicas: 7
  clusterName: mysystem_cluster
  hba: [hostssl app app 10.0.0.0/8 scram-sha-256, host all intern all reject]
  db: {name: shop.shop, user: wide, password: "p'a\"$(s)s: #"}
  parameters:
    max_connections: 200
    shared_preload_libraries: pg_stat_statements,auto_explain
    autovacuum_freeze_max_age: 1000000000
    checkpoint_completion_target: 0.9
    jit: off
    archive_command: test -f /wal/%f || cp %p "/wal/$(basename %f)"
  scripts: {10-tables.sql: "CREATE TABLE t (i int);\n"}
  resources: {limits: {memory: 4Gi}}
  env: [{name: PGHA_LOG_LEVEL, value: debug}]
settings: {max_lag_on_failover: 1048576}
tls: {issuerRef: {name: letsencrypt, kind: ClusterIssuer}, dnsNames: [db.example.com], http: true}
service: {type: LoadBalancer, port: 6432, annotations: {example.com/zone: a}, spec: {loadBalancerSourceRanges: [10.0.0.0/8]}}
pooler: {enabled: true, port: 6433, mode: session, size: 5}
pod:
  labels: {team: shop}
  annotations: {prometheus.io/scrape: "true"}
  spread: DoNotSchedule
  spec:
    nodeSelector: {disk: fast}
    tolerations: [{key: databases, operator: Exists}]
    imagePullSecrets: [{name: registry}]
    priorityClassName: high
  volumes: [{name: wal, emptyDir: {}}]
  volumeMounts: [{name: wal, mountPath: /wal}]
barman:
  backupSchedule: "0 1 * * *"
  volume: {storageClass: fast}
apply:
  secrets: [shop-app]
  file:
    roles:
      app: {password: {file: /run/passwords/shop-app/password}}
    databases:
      shop: {owner: app}

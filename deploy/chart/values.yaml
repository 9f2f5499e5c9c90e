# Every value, with its default: docs/install-kubernetes.md has examples.

postgres:
  image: pgha/postgres
  tag: latest
  pullPolicy: IfNotPresent
  replicas: 3
  # The name of the cluster among its members. It stays as it was at the first installation.
  clusterName: main
  # Made with the first data, and left alone afterwards.
  db:
    user: postgres
    # Drawn, if empty.
    password: ""
    # As the user, if empty.
    name: ""
  # Parameters of PostgreSQL, as in postgresql.conf: {shared_buffers: 1GB, max_connections: 200}
  parameters: {}
  # Scripts that fill a new database, by file name: {10-tables.sql: "CREATE TABLE ..."}
  scripts: {}
  # One for each member. The size may grow, where the storage class allows that.
  volume:
    size: 10Gi
    # That of the Kubernetes cluster, if empty.
    storageClass: ""
  resources:
    requests:
      cpu: 250m
      memory: 512Mi
  # Variables of the image: [{name: PGHA_LOG_LEVEL, value: debug}]
  env: []

# Settings of the whole cluster, as for `pgha-ctl settings set`. One that is taken out of here keeps its value.
settings:
  # A member that has not answered for so long is taken out, as after scaling down. It comes back when it runs again.
  member_ttl: 2min

# Roles, databases and more, which a pod applies at each change: docs/apply.md
apply:
  # {roles: {app: {password: {file: /run/passwords/shop-app/password}}}, databases: {shop: {owner: app}}}
  file: {}
  # A ConfigMap with the key `cluster.yml`, in its place.
  existingConfigMap: ""
  # Secrets with passwords. Each is a folder in /run/passwords.
  secrets: []

# A Secret of your own with the keys `password` and `secret`, in the place of the one that the chart makes.
existingSecret: ""

# The certificate that applications see. PostgreSQL has one that nobody can check, if both are empty.
tls:
  # A Secret with the keys `tls.crt` and `tls.key`.
  existingSecret: ""
  # The issuer of cert-manager that makes it: {name: letsencrypt, kind: ClusterIssuer}
  issuerRef: {}
  # Names in it, beside those of the services.
  dnsNames: []
  # Whether it has the names of the services. Let's Encrypt and other public issuers refuse them: they are left out where the
  # issuer is called after one, unless this is true.
  serviceNames: null
  # Whether health checks and metrics are served by TLS too.
  http: false

# Leads to the primary.
service:
  type: ClusterIP
  port: 5432
  annotations: {}
  # Whatever else Kubernetes knows for a service: {loadBalancerSourceRanges: [10.0.0.0/8]}
  spec: {}

# Spreads reads over the replicas.
readService:
  type: ClusterIP
  port: 5432
  annotations: {}
  spec: {}

# PgBouncer in front of every member, for applications with many short sessions: both services get a port for it.
pooler:
  enabled: false
  port: 6432
  # transaction or session: how long a client keeps its session of PostgreSQL.
  mode: transaction
  # Sessions of PostgreSQL for each user and database, on each member.
  size: 20

# Backups by Barman, on a volume of its own. pgha's own backups need no pod: `postgres.env` with PGHA_BACKUP_REPOSITORY.
barman:
  # As for cron: "0 1 * * *". Empty: there is none.
  backupSchedule: ""
  retentionDays: 30
  image: pgha/barman
  tag: latest
  volume:
    size: 20Gi
    # That of the Kubernetes cluster, if empty.
    storageClass: ""
  resources: {}
  # More variables: [{name: WAIT_UPSTREAM_TIMEOUT, value: "300"}]
  env: []

pod:
  labels: {}
  annotations: {}
  # ScheduleAnyway or DoNotSchedule, where there is no node without a member left.
  spread: ScheduleAnyway
  # Whatever Kubernetes knows for the spec of a pod: nodeSelector, tolerations, affinity, priorityClassName, imagePullSecrets ...
  spec:
    # A handover takes a second, and a member without another one to hand over to waits for 30.
    terminationGracePeriodSeconds: 60
    securityContext:
      runAsNonRoot: true
      runAsUser: 999
      runAsGroup: 999
      fsGroup: 999
      fsGroupChangePolicy: OnRootMismatch
      seccompProfile:
        type: RuntimeDefault
  # Beside those of the chart.
  volumes: []
  volumeMounts: []

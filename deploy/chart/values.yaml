# Default values of the chart. See docs/install-kubernetes.md for examples.

postgres:
  image: pgha/postgres
  tag: latest
  pullPolicy: IfNotPresent
  replicas: 3
  # Name of the pgha cluster. It cannot be changed after the first installation.
  clusterName: main
  # Superuser and database to create. Used only when the cluster is initialized.
  db:
    user: postgres
    # Generated if empty.
    password: ""
    # Defaults to the user name.
    name: ""
  # PostgreSQL parameters, as in postgresql.conf: {shared_buffers: 1GB, max_connections: 200}
  parameters: {}
  # Rules for pg_hba.conf: ["hostssl app app 10.0.0.0/8 scram-sha-256"]
  hba: []
  # Initialization scripts for a new database, by file name: {10-tables.sql: "CREATE TABLE ..."}
  scripts: {}
  # Persistent volume of each member. The size can be increased if the storage class allows expansion.
  volume:
    size: 10Gi
    # If empty, the default storage class is used.
    storageClass: ""
  resources:
    requests:
      cpu: 250m
      memory: 512Mi
  # Additional environment variables: [{name: PGHA_LOG_LEVEL, value: debug}]
  env: []

# Cluster-wide settings, as for `pgha-ctl settings set`. Removing a key here does not reset the setting.
settings:
  # Remove a member that is unreachable for this long, as after scaling down. It rejoins if it starts again.
  member_ttl: 2min
  # In a new cluster, commits wait for a replica. With async they are faster, but a failover can lose the latest ones.
  # sync.mode: async

# Declarative roles, databases and other objects, which a pod applies after every change. See docs/apply.md.
apply:
  # {roles: {app: {password: {file: /run/passwords/shop-app/password}}}, databases: {shop: {owner: app}}}
  file: {}
  # Name of a ConfigMap with the key `cluster.yml`, to use instead of `file`.
  existingConfigMap: ""
  # Names of Secrets that contain passwords. Each is mounted as a directory under /run/passwords.
  secrets: []

# Name of a Secret with the keys `password` and `secret`, to use instead of the generated one.
existingSecret: ""

# Server certificate for applications. Without `existingSecret` or `issuerRef`, clients can use TLS but cannot verify
# the server.
tls:
  # A Secret with the keys `tls.crt` and `tls.key`.
  existingSecret: ""
  # The cert-manager issuer to request the certificate from: {name: letsencrypt, kind: ClusterIssuer}
  issuerRef: {}
  # DNS names to include in addition to the Service names.
  dnsNames: []
  # Whether to include the Service names, which public issuers such as Let's Encrypt reject. If null, they are included
  # unless the issuer's name suggests a public issuer.
  serviceNames: null
  # Whether to serve health checks and metrics over TLS as well.
  http: false

# The Service that routes to the primary.
service:
  type: ClusterIP
  port: 5432
  annotations: {}
  # Additional fields of the Service spec: {loadBalancerSourceRanges: [10.0.0.0/8]}
  spec: {}

# The Service that balances reads across the replicas.
readService:
  type: ClusterIP
  port: 5432
  annotations: {}
  spec: {}

# Connection pooling with PgBouncer on every member. Adds a port to both Services.
pooler:
  enabled: false
  port: 6432
  # Required. session works with every application. With transaction, one client can inherit the
  # settings of another: see docs/connection-pooling.md.
  mode: ""
  # Server connections per user and database, on each member.
  size: 20

# Barman backups, on a separate volume. For pgha's built-in backups, set PGHA_BACKUP_REPOSITORY in `postgres.env`.
barman:
  # Cron schedule, such as "0 1 * * *". If empty, Barman is not deployed.
  backupSchedule: ""
  retentionDays: 30
  image: pgha/barman
  tag: latest
  volume:
    size: 20Gi
    # If empty, the default storage class is used.
    storageClass: ""
  resources: {}
  # Additional environment variables: [{name: WAIT_UPSTREAM_TIMEOUT, value: "300"}]
  env: []

pod:
  labels: {}
  annotations: {}
  # What to do if members cannot be spread evenly across the nodes: ScheduleAnyway or DoNotSchedule.
  spread: ScheduleAnyway
  # The pod label that gives a new member its site, or "" for none. Kubernetes 1.35 and later copy this one from the node.
  siteLabel: topology.kubernetes.io/zone
  # Allow an upgrade that loses the quorum because a pod is already down.
  updateWhileDown: false
  # Additional fields of the pod spec, such as nodeSelector, tolerations, affinity or imagePullSecrets. Pods other than
  # the members get them too, except for the rules about other pods.
  spec:
    # A primary switches over before it stops, and waits up to 30 seconds if no replica is available.
    terminationGracePeriodSeconds: 60
    securityContext:
      runAsNonRoot: true
      runAsUser: 999
      runAsGroup: 999
      fsGroup: 999
      fsGroupChangePolicy: OnRootMismatch
      seccompProfile:
        type: RuntimeDefault
  # Additional volumes and mounts.
  volumes: []
  volumeMounts: []

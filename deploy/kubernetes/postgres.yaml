# A PostgreSQL cluster of three members: docs/install-kubernetes.md
#
#   db:5432         always routes to the primary
#   db-read:5432    balances reads across the replicas
#
# Create the Secret `db` first, with the keys `password` and `secret`. To rename the cluster, replace `db` everywhere.

apiVersion: v1
kind: Service
metadata:
  name: db
  labels: &labels {app.kubernetes.io/name: pgha, app.kubernetes.io/instance: db}
spec:
  # type: LoadBalancer
  # Selects all members, because each one routes this port to the current primary.
  selector: *labels
  ports:
    - {name: postgres, port: 5432, targetPort: postgres}
---
apiVersion: v1
kind: Service
metadata:
  name: db-read
  labels: &labels {app.kubernetes.io/name: pgha, app.kubernetes.io/instance: db}
spec:
  selector: *labels
  ports:
    - {name: postgres, port: 5432, targetPort: read}
---
# Headless Service through which the members discover each other, even before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: db-members
  labels: &labels {app.kubernetes.io/name: pgha, app.kubernetes.io/instance: db}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - {name: members, port: 7400, targetPort: members}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: db
  labels: &labels {app.kubernetes.io/name: pgha, app.kubernetes.io/instance: db}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: *labels
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
  labels: &labels {app.kubernetes.io/name: pgha, app.kubernetes.io/instance: db}
spec:
  replicas: 3
  serviceName: db-members
  # The first members form the cluster together.
  podManagementPolicy: Parallel
  # A member cannot help renew the primary's lease immediately after it starts.
  minReadySeconds: 5
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      # A primary switches over before it stops, and waits up to 30 seconds if no replica is available.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # A service with the name "pgha" would set variables that begin with PGHA_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        # Use DoNotSchedule to require an even spread across the nodes.
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          labelSelector: &members {matchLabels: *labels}
        - topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          labelSelector: *members
      containers:
        - name: postgres
          image: pgha/postgres:latest
          imagePullPolicy: IfNotPresent
          # args: [-c, shared_buffers=1GB, -c, work_mem=16MB]
          env:
            - {name: PGHA_DISCOVER, value: "db-members:7400"}
            - {name: PGHA_SECRET_FILE, value: /run/pgha/secret}
            # Remove a member that is unreachable for 2 minutes. It rejoins if it starts again.
            - {name: PGHA_INITIAL, value: member_ttl=2min}
            - {name: POSTGRES_PASSWORD_FILE, value: /run/pgha/password}
            - {name: POSTGRES_USER, value: postgres}
            # - {name: POSTGRES_DB, value: shop}
            # - {name: PGHA_LOG_LEVEL, value: debug}
          ports:
            - {name: postgres, containerPort: 5432}
            - {name: read, containerPort: 7432}
            - {name: replication, containerPort: 5433}
            - {name: members, containerPort: 7400}
            - {name: http, containerPort: 8008}
          # Succeeds on the primary and on streaming replicas.
          readinessProbe:
            httpGet: {path: /readiness, port: http, scheme: HTTP}
            periodSeconds: 3
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /liveness, port: http, scheme: HTTP}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              # Wait until new connections go to other pods. Pods are updated in descending order, so switching over to
              # the next higher pod, which is already updated, avoids further switchovers. If there is no such pod, the
              # member switches over when it stops.
              exec:
                command:
                  - bash
                  - -c
                  - |
                    sleep 3
                    if pgha-ctl status --output json | grep -q "\"primary\": *\"$HOSTNAME\""; then
                      pgha-ctl --timeout 15 switchover --yes --to "${HOSTNAME%-*}-$((${HOSTNAME##*-} + 1))" || true
                    fi
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            # limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql/data}
            - {name: secret, mountPath: /run/pgha, readOnly: true}
            - {name: scratch, mountPath: /run/postgresql, subPath: run}
            - {name: scratch, mountPath: /tmp, subPath: tmp}
            - {name: memory, mountPath: /dev/shm}
      volumes:
        - name: secret
          secret: {secretName: db, defaultMode: 0440}
        - name: scratch
          emptyDir: {}
        # Parallel queries need more shared memory than the container default of 64 MB.
        - name: memory
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # storageClassName: fast
        resources:
          requests:
            storage: 10Gi

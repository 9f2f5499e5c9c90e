# A primary and two branches of cascading replicas: docs/install-kubernetes.md
#
#   db-0 ─┬─ db-1 ─── db-3          db:5432         the primary
#         └─ db-2 ─── db-4          db-read:5432    the replicas
#
# Create the Secret `db` first, with the keys `password` and `replication-password`. postgres.yaml explains the other fields.

apiVersion: v1
kind: Service
metadata:
  name: db
  labels: &labels {app.kubernetes.io/name: pgha, app.kubernetes.io/instance: db}
spec:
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
  replicas: 5
  serviceName: db-members
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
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
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          labelSelector: {matchLabels: *labels}
      containers:
        - name: postgres
          image: pgha/postgres:latest
          imagePullPolicy: IfNotPresent
          # From db-3 on, db-N streams from db-(N-2), or from the primary while that member is down.
          command:
            - bash
            - -c
            - |
              number=${HOSTNAME##*-}
              export CLUSTER_NODE_NETWORK_NAME=$HOSTNAME.db-members
              if [ "$number" -lt 3 ]; then
                export REPLICATION_PRIMARY_HOST=db-0.db-members PARTNER_NODES=db-0.db-members,db-1.db-members,db-2.db-members
              else
                export REPLICATION_PRIMARY_HOST=db-$((number - 2)).db-members NODE_PRIORITY=50
              fi
              exec pgha container -- postgres
          env:
            - {name: POSTGRES_PASSWORD_FILE, value: /run/pgha/password}
            - {name: REPLICATION_PASSWORD_FILE, value: /run/pgha/replication-password}
          ports:
            - {name: postgres, containerPort: 5432}
            - {name: read, containerPort: 7432}
            - {name: replication, containerPort: 5433}
            - {name: members, containerPort: 7400}
            - {name: http, containerPort: 8008}
          readinessProbe:
            httpGet: {path: /readiness, port: http, scheme: HTTP}
            periodSeconds: 3
            timeoutSeconds: 3
          # On the first start, db-0 does not respond until it has reached its partner nodes.
          startupProbe:
            httpGet: {path: /liveness, port: http, scheme: HTTP}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /liveness, port: http, scheme: HTTP}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 250m, memory: 512Mi}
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
        - name: memory
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi

{{- $name := include "pgha.name" . }}
{{- $found := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default dict }}
{{- $before := int (dig "spec" "replicas" 0 $found) }}
{{- $replicas := int .Values.postgres.replicas }}
{{- if lt $replicas $before }}
{{- if lt $replicas 3 }}
{{- fail (printf "postgres.replicas: cannot scale from %d to %d members: the minimum is 3" $before $replicas) }}
{{- else if le (mul 2 $replicas) $before }}
{{- fail (printf "postgres.replicas: cannot scale from %d to %d members in one step, because a majority must remain: scale to %d first" $before $replicas (add1 (div $before 2))) }}
{{- end }}
{{- end }}
{{- /* The controller replaces pods from the highest number down, and waits only for those that it has passed. */}}
{{- $down := list }}
{{- $last := "" }}
{{- range until $before }}
{{- $last = printf "%s-%d" $name . }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $last | default dict) }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}
{{- end }}
{{- if not $isReady }}{{ $down = append $down $last }}{{ end }}
{{- end }}
{{- $isBareMajority := eq (sub $before (len $down)) (add1 (div $before 2)) }}
{{- if and $down $isBareMajority (not (has $last $down)) (not .Values.pod.updateWhileDown) }}
{{- fail (printf "%s not ready, so replacing another pod would stop all writes: repair that first, or accept the outage with --set pod.updateWhileDown=true" (join ", " $down)) }}
{{- end }}
{{- /* Kubernetes refuses other claims than those of the first installation. */}}
{{- $claims := dig "spec" "volumeClaimTemplates" list $found }}
{{- $size := .Values.postgres.volume.size }}
{{- $class := .Values.postgres.volume.storageClass }}
{{- with $claims }}
{{- $size = (first .).spec.resources.requests.storage }}
{{- if and $class (ne $class (first .).spec.storageClassName) }}
{{- fail "postgres.volume.storageClass: the storage class of existing volumes cannot be changed" }}
{{- end }}
{{- $class = (first .).spec.storageClassName }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "pgha.labels" . | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  serviceName: {{ $name }}-members
  # The first members form the cluster together.
  podManagementPolicy: Parallel
  # A member cannot help renew the primary's lease immediately after it starts.
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "pgha.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "pgha.selector" . | nindent 8 }}
        {{- with .Values.pod.labels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.pod.annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- toYaml .Values.pod.spec | nindent 6 }}
      automountServiceAccountToken: false
      # A service with the name "pgha" would set variables that begin with PGHA_.
      enableServiceLinks: false
      {{- if not .Values.pod.spec.topologySpreadConstraints }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: {{ .Values.pod.spread }}
          maxSkew: 1
          labelSelector:
            matchLabels:
              {{- include "pgha.selector" . | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          labelSelector:
            matchLabels:
              {{- include "pgha.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: postgres
          image: {{ include "pgha.image" . }}
          imagePullPolicy: {{ .Values.postgres.pullPolicy }}
          {{- with include "pgha.arguments" . }}
          args:
            {{- . | nindent 12 }}
          {{- end }}
          envFrom:
            - configMapRef:
                name: {{ $name }}
          env:
            - name: PGHA_CLUSTER
              value: {{ .Values.postgres.clusterName | quote }}
            - name: PGHA_DISCOVER
              value: {{ $name }}-members:7400
            - name: PGHA_SECRET_FILE
              value: /run/pgha/secret
            - name: POSTGRES_PASSWORD_FILE
              value: /run/pgha/password
            - name: POSTGRES_USER
              value: {{ .Values.postgres.db.user | quote }}
            - name: POSTGRES_DB
              value: {{ .Values.postgres.db.name | quote }}
            {{- with .Values.pod.siteLabel }}
            - name: PGHA_SITE
              valueFrom:
                fieldRef:
                  fieldPath: {{ printf "metadata.labels['%s']" . | quote }}
            {{- end }}
            {{- if .Values.tls.http }}
            - name: PGHA_HTTP_TLS
              value: "true"
            {{- if include "pgha.certificate" . }}
            - name: PGHA_HTTP_CERT_FILE
              value: /run/tls/tls.crt
            - name: PGHA_HTTP_KEY_FILE
              value: /run/tls/tls.key
            {{- end }}
            {{- end }}
            {{- with .Values.postgres.hba }}
            - name: PGHA_PG_HBA
              value: {{ join "\n" . | replace "$(" "$$(" | quote }}
            {{- end }}
            {{- if .Values.pooler.enabled }}
            - name: PGHA_POOLER_LISTEN
              value: 0.0.0.0:6432
            - name: PGHA_POOLER_RO
              value: 0.0.0.0:6433
            - name: PGHA_POOLER_MODE
              value: {{ required "pooler.mode is missing: set session, or transaction if no client depends on session state" .Values.pooler.mode }}
            - name: PGHA_POOLER_SIZE
              value: {{ .Values.pooler.size | quote }}
            {{- end }}
            {{- with .Values.postgres.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: postgres
              containerPort: 5432
            - name: read
              containerPort: 7432
            - name: replication
              containerPort: 5433
            - name: members
              containerPort: 7400
            - name: http
              containerPort: 8008
            {{- if .Values.pooler.enabled }}
            - name: pool
              containerPort: 6432
            - name: pool-read
              containerPort: 6433
            {{- end }}
          # Succeeds on the primary and on streaming replicas.
          readinessProbe:
            httpGet:
              path: /readiness
              port: http
              scheme: {{ .Values.tls.http | ternary "HTTPS" "HTTP" }}
            periodSeconds: 3
            timeoutSeconds: 3
          livenessProbe:
            httpGet:
              path: /liveness
              port: http
              scheme: {{ .Values.tls.http | ternary "HTTPS" "HTTP" }}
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
          {{- with .Values.postgres.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- include "pgha.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/postgresql/data
            - name: secret
              mountPath: /run/pgha
              readOnly: true
            - name: scratch
              mountPath: /run/postgresql
              subPath: run
            - name: scratch
              mountPath: /tmp
              subPath: tmp
            - name: memory
              mountPath: /dev/shm
            {{- if include "pgha.certificate" . }}
            - name: tls
              mountPath: /run/tls
              readOnly: true
            {{- end }}
            {{- if .Values.postgres.scripts }}
            - name: scripts
              mountPath: /docker-entrypoint-initdb.d
              readOnly: true
            {{- end }}
            {{- with .Values.pod.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secret
          secret:
            secretName: {{ include "pgha.secret" . }}
            defaultMode: 0440
        - name: scratch
          emptyDir: {}
        # Parallel queries need more shared memory than the container default of 64 MB.
        - name: memory
          emptyDir:
            medium: Memory
        {{- with include "pgha.certificate" . }}
        - name: tls
          secret:
            secretName: {{ . }}
            defaultMode: 0440
        {{- end }}
        {{- if .Values.postgres.scripts }}
        - name: scripts
          configMap:
            name: {{ $name }}-scripts
        {{- end }}
        {{- with .Values.pod.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        # As Helm marks its own: it takes over what Kubernetes makes by `kubectl scale`.
        labels:
          app.kubernetes.io/managed-by: {{ .Release.Service }}
        annotations:
          meta.helm.sh/release-name: {{ .Release.Name }}
          meta.helm.sh/release-namespace: {{ .Release.Namespace }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $size }}

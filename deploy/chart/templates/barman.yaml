{{- if .Values.barman.backupSchedule }}
{{- $name := include "pgha.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-barman
  labels:
    {{- include "pgha.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-barman
  selector:
    matchLabels:
      app.kubernetes.io/name: barman
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: barman
        app.kubernetes.io/instance: {{ .Release.Name }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "pgha.otherPodSpec" . | nindent 6 }}
      containers:
        - name: barman
          image: {{ .Values.barman.image }}:{{ .Values.barman.tag }}
          imagePullPolicy: {{ .Values.postgres.pullPolicy }}
          env:
            - name: UPSTREAM_NAME
              value: {{ .Values.postgres.clusterName | quote }}
            - name: REPLICATION_HOST
              value: {{ $name }}
            - name: REPLICATION_PORT
              value: {{ .Values.service.port | quote }}
            - name: POSTGRES_USER
              value: {{ .Values.postgres.db.user | quote }}
            - name: POSTGRES_PASSWORD_FILE
              value: /run/pgha/password
            - name: BACKUP_SCHEDULE
              value: {{ .Values.barman.backupSchedule | quote }}
            - name: BACKUP_RETENTION_DAYS
              value: {{ .Values.barman.retentionDays | quote }}
            {{- with .Values.barman.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.barman.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- include "pgha.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - name: backups
              mountPath: /var/backups
            - name: secret
              mountPath: /run/pgha
              readOnly: true
            - name: scratch
              mountPath: /tmp
      volumes:
        - name: secret
          secret:
            secretName: {{ include "pgha.secret" . }}
            defaultMode: 0440
        - name: scratch
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: backups
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.barman.volume.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.barman.volume.size }}
{{- end }}

{{- $name := include "pgha.name" . }}
{{- /* The ports of every member lead to the primary, and to the replicas, wherever these are. */}}
{{- range $service := list
  (dict "name" $name "port" "postgres" "pool" "pool" "values" .Values.service)
  (dict "name" (printf "%s-read" $name) "port" "read" "pool" "pool-read" "values" .Values.readService)
}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $service.name }}
  labels:
    {{- include "pgha.labels" $ | nindent 4 }}
  {{- with $service.values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.values.type }}
  selector:
    {{- include "pgha.selector" $ | nindent 4 }}
  ports:
    - name: postgres
      port: {{ $service.values.port }}
      targetPort: {{ $service.port }}
      protocol: TCP
    {{- if $.Values.pooler.enabled }}
    {{- if eq (int $.Values.pooler.port) (int $service.values.port) }}
    {{- fail (printf "pooler.port: %d is the port of the service itself; choose a different port for the pooler" (int $.Values.pooler.port)) }}
    {{- end }}
    - name: pool
      port: {{ $.Values.pooler.port }}
      targetPort: {{ $service.pool }}
      protocol: TCP
    {{- end }}
  {{- with $service.values.spec }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
---
{{- end }}
# Headless Service through which the members discover each other, even before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels:
    {{- include "pgha.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "pgha.selector" . | nindent 4 }}
  ports:
    - name: members
      port: 7400
      targetPort: members
      protocol: TCP

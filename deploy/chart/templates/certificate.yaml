{{- $name := include "pgha.name" . }}
{{- if and .Values.tls.issuerRef (not .Values.tls.existingSecret) }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels:
    {{- include "pgha.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-tls
  issuerRef:
    {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  dnsNames:
    {{- if include "pgha.serviceNames" . }}
    {{- range $service := list $name (printf "%s-read" $name) }}
    - {{ $service }}
    - {{ $service }}.{{ $.Release.Namespace }}
    - {{ $service }}.{{ $.Release.Namespace }}.svc
    - {{ $service }}.{{ $.Release.Namespace }}.svc.cluster.local
    {{- end }}
    {{- else if not .Values.tls.dnsNames }}
    {{- fail (printf "tls.dnsNames is missing: the issuer %s cannot issue certificates for Service names, so specify the public DNS names of the database" .Values.tls.issuerRef.name) }}
    {{- end }}
    {{- with .Values.tls.dnsNames }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

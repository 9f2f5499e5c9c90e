{{- if not .Values.existingSecret }}
{{- $name := include "pgha.name" . }}
{{- $found := lookup "v1" "Secret" .Release.Namespace $name | default dict }}
{{- $old := $found.data | default dict }}
{{- $given := .Values.postgres.db.password }}
{{- if and $given $old.password (ne (b64enc $given) $old.password) }}
{{- fail (printf "postgres.db.password differs from the password stored in Secret %s at the first installation. Change it in the database (ALTER ROLE ... PASSWORD), and set existingSecret to your own Secret" $name) }}
{{- end }}
{{- $drawn := randBytes 32 | b64dec }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "pgha.labels" . | nindent 4 }}
  annotations:
    # The data in the volumes is of no use without it.
    helm.sh/resource-policy: keep
# A tool that renders the chart without a look at the cluster draws other values each time. They must not get here.
immutable: true
data:
  password: {{ $old.password | default ($given | default (randAlphaNum 24) | b64enc) }}
  # As `pgha secret new` prints it.
  secret: {{ $old.secret | default (printf "pgha1-%x%s\n" $drawn (sha256sum $drawn | trunc 8) | b64enc) }}
{{- end }}

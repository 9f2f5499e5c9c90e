{{- /* `helm upgrade --reuse-values` of an older release has no such value. */}}
{{- $apply := .Values.apply | default dict }}
{{- if or $apply.file $apply.existingConfigMap }}
{{- $name := printf "%s-apply" (include "pgha.name" .) }}
{{- $pod := include "pgha.ctlPod" (dict "root" . "script" "exec tini -- pgha-ctl apply --yes --watch /etc/pgha/apply/cluster.yml") | fromYaml }}
{{- $container := first $pod.containers }}
{{- $volumes := append $pod.volumes (dict "name" "file" "configMap" (dict "name" ($apply.existingConfigMap | default $name))) }}
{{- $mounts := append $container.volumeMounts (dict "name" "file" "mountPath" "/etc/pgha/apply" "readOnly" true) }}
{{- range $i, $secret := $apply.secrets }}
{{- $volume := printf "passwords-%d" $i }}
{{- $volumes = append $volumes (dict "name" $volume "secret" (dict "secretName" $secret "defaultMode" 288)) }}
{{- $mounts = append $mounts (dict "name" $volume "mountPath" (printf "/run/passwords/%s" $secret) "readOnly" true) }}
{{- end }}
{{- $_ := set $container "volumeMounts" $mounts }}
{{- $_ = set $pod "volumes" $volumes }}
{{- $_ = set $pod "restartPolicy" "Always" }}
{{- if not $apply.existingConfigMap }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "pgha.labels" . | nindent 4 }}
data:
  cluster.yml: {{ toYaml $apply.file | quote }}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "pgha.labels" . | nindent 4 }}
spec:
  replicas: 1
  # Two pods could apply two versions of the file.
  strategy:
    type: Recreate
  selector:
    # Not the labels of the members: the services lead to those.
    matchLabels: &labels
      app.kubernetes.io/name: {{ .Chart.Name }}-apply
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels: *labels
    spec:
      {{- toYaml $pod | nindent 6 }}
{{- end }}

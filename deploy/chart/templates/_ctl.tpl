{{/* The fields of pod.spec for a pod that is no member. The rules that spread the members would keep it off their nodes. */}}
{{- define "pgha.otherPodSpec" -}}
{{- $spec := omit .Values.pod.spec "terminationGracePeriodSeconds" "affinity" "topologySpreadConstraints" }}
{{- with dig "affinity" "nodeAffinity" nil .Values.pod.spec }}
{{- $_ := set $spec "affinity" (dict "nodeAffinity" .) }}
{{- end }}
{{- with $spec }}
{{- toYaml . }}
{{- end }}
{{- end }}

{{/* The spec of a pod that runs a script with pgha-ctl: a dictionary with `root`, `script` and `arguments`. */}}
{{- define "pgha.ctlPod" -}}
{{- $name := include "pgha.name" .root }}
{{- $members := list }}
{{- range $i := until (int .root.Values.postgres.replicas) }}
{{- $members = append $members (printf "%s-%d.%s-members:7400" $name $i $name) }}
{{- end }}
{{- include "pgha.otherPodSpec" .root }}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
containers:
  - name: pgha-ctl
    image: {{ include "pgha.image" .root }}
    imagePullPolicy: {{ .root.Values.postgres.pullPolicy }}
    command:
      - sh
      - -euc
      - {{ .script | quote }}
      - pgha-ctl
      {{- range .arguments }}
      - {{ replace "$(" "$$(" . | quote }}
      {{- end }}
    env:
      - name: PGHA_ENDPOINTS
        value: {{ join "," $members }}
      - name: PGHA_SECRET_FILE
        value: /run/pgha/secret
    securityContext:
      {{- include "pgha.containerSecurity" .root | nindent 6 }}
    volumeMounts:
      - name: secret
        mountPath: /run/pgha
        readOnly: true
volumes:
  - name: secret
    secret:
      secretName: {{ include "pgha.secret" .root }}
      defaultMode: 0440
      optional: true
{{- end }}

{{/* A number that YAML has read, as it was written: 1000000 and not 1e+06. */}}
{{- define "pgha.text" -}}
{{- if and (kindIs "float64" .) (eq (floor .) .) }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{/* Parameters that every member needs alike are settings of the cluster. */}}
{{- define "pgha.sharedParameters" -}}
max_connections max_locks_per_transaction max_prepared_transactions max_wal_senders max_worker_processes
max_replication_slots reserved_connections superuser_reserved_connections wal_level
{{- end }}

{{/* The settings of the cluster, as a list of KEY=VALUE. */}}
{{- define "pgha.settings" -}}
{{- $all := list }}
{{- range $key, $value := .Values.settings }}
{{- if hasPrefix "postgres.hba." $key }}
{{- fail (printf "settings.%s would keep admitting clients after its removal; move the rule to postgres.hba" $key) }}
{{- end }}
{{- $all = append $all (printf "%s=%s" $key (include "pgha.text" $value)) }}
{{- end }}
{{- $shared := include "pgha.sharedParameters" . | splitList " " | join "\n" | splitList "\n" }}
{{- range $key, $value := .Values.postgres.parameters }}
{{- if has (lower $key) $shared }}
{{- $all = append $all (printf "postgres.parameters.%s=%s" $key (include "pgha.text" $value)) }}
{{- end }}
{{- end }}
{{- if .Values.barman.backupSchedule }}
{{- $all = append $all "slots.barman=physical" }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{/* The arguments of each member. Kubernetes would take `$(` for a variable. */}}
{{- define "pgha.arguments" -}}
{{- $all := list }}
{{- $shared := include "pgha.sharedParameters" . | splitList " " | join "\n" | splitList "\n" }}
{{- range $key, $value := .Values.postgres.parameters }}
{{- if not (has (lower $key) $shared) }}
{{- $all = concat $all (list "-c" (printf "%s=%s" $key (include "pgha.text" $value) | replace "$(" "$$(")) }}
{{- end }}
{{- end }}
{{- if include "pgha.certificate" . }}
{{- $all = concat $all (list "-c" "ssl=on" "-c" "ssl_cert_file=/run/tls/tls.crt" "-c" "ssl_key_file=/run/tls/tls.key") }}
{{- end }}
{{- if $all }}{{ toYaml $all }}{{ end }}
{{- end }}

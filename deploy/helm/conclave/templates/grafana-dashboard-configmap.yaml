{{- $values := .Values.serverTelemetry.grafanaDashboard | default dict }}
{{- if $values.enabled }}
{{- $labels := list (ternary (dict "grafana_dashboard" "1") (dict) (dig "defaultLabel" true $values)) $values.extraLabel }}
apiVersion: v1
kind: ConfigMap
{{ include "conclave.metadata" (dict "root" . "suffix" "-dashboard" "namespace" $values.namespace "labels" $labels "annotations" (list $values.extraAnnotations)) }}
data:
  conclave.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}

{{- $values := .Values.serverTelemetry.prometheusRules }}
{{- $rules := list }}
{{- if or $values.enabled .Values.global.serverTelemetry.prometheusOperator }}{{ $rules = $values.rules | default list }}{{ end }}
{{- if $values.defaultRules }}{{ $rules = concat $rules (tpl (.Files.Get "files/alerts.yaml") . | fromYamlArray) }}{{ end }}
{{- if $rules }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "conclave.metadata" (dict "root" . "labels" (list ($values.selectors | default (dict "release" "prometheus")))) }}
spec:
  groups:
    - name: {{ include "conclave.fullname" . }}
      rules: {{- toYaml $rules | nindent 8 }}
{{- end }}

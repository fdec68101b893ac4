{{- $values := .Values.serverTelemetry.prometheusRules }}
{{- $rules := list }}
{{- if or $values.enabled .Values.global.serverTelemetry.prometheusOperator }}{{ $rules = $values.rules | default list }}{{ end }}
{{- if $values.defaultRules }}
  {{- /* Limit each metric to this release. A pod that does not exist has no `up`, so count against the replicas. */}}
  {{- $pods := printf `namespace=%q,pod=~"%s-[0-9]+"` (include "conclave.namespace" .) (include "conclave.fullname" .) }}
  {{- range (first (.Files.Get "files/alerts.yaml" | fromYaml).groups).rules }}
    {{- $query := regexReplaceAll `(vault_\w+)(?:\{([^}]*)\})?` .expr (print "${1}{" $pods ",${2}}") | replace ",}" "}" }}
    {{- if eq .alert "ConclaveMemberDown" }}
      {{- $query = printf "(sum(up{%s}) or vector(0)) < %s" $pods (include "conclave.replicas" $) }}
    {{- else if eq .alert "ConclaveNoActiveNode" }}
      {{- $query = printf "max by (job, namespace) (vault_core_active{%s}) == 0 or absent(vault_core_active{%s})" $pods $pods }}
    {{- end }}
    {{- /* Without series, the alerts of two releases would have the same labels, and resolve each other. */}}
    {{- $_ := set .labels "conclave_release" (printf "%s/%s" (include "conclave.namespace" $) (include "conclave.fullname" $)) }}
    {{- $rules = append $rules (set . "expr" $query) }}
  {{- end }}
{{- end }}
{{- if $rules }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "conclave.metadata" (dict "root" . "labels" (list ($values.selectors | default (dict "release" "prometheus")))) }}
spec:
  groups:
    - name: {{ include "conclave.fullname" . }}
      rules: {{- toYaml $rules | nindent 8 }}
{{- end }}

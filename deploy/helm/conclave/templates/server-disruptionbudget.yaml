{{- $budget := .Values.server.ha.disruptionBudget }}
{{- if and (include "conclave.isHa" .) $budget.enabled }}
{{- $minority := div (sub (include "conclave.replicas" .) 1) 2 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "conclave.metadata" (dict "root" .) }}
spec:
  maxUnavailable: {{ ternary $minority $budget.maxUnavailable (kindIs "invalid" $budget.maxUnavailable) }}
  selector:
    matchLabels: {{- include "conclave.serverSelector" . | nindent 6 }}
{{- end }}

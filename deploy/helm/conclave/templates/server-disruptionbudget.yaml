{{- $budget := .Values.server.ha.disruptionBudget }}
{{- if and (include "conclave.isHa" .) $budget.enabled }}
{{- $replicas := int (include "conclave.replicas" .) }}
{{- $spare := div (sub $replicas 1) 2 }}
{{- /* Pods on a store need no quorum, so one of two may go. */}}
{{- if and (include "conclave.usesStore" .) (eq $replicas 2) }}{{ $spare = 1 }}{{ end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "conclave.metadata" (dict "root" .) }}
spec:
  maxUnavailable: {{ ternary $spare $budget.maxUnavailable (kindIs "invalid" $budget.maxUnavailable) }}
  selector:
    matchLabels: {{- include "conclave.serverSelector" . | nindent 6 }}
{{- end }}

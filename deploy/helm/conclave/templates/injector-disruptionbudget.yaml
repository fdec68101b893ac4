{{- if and (include "conclave.hasInjector" .) .Values.injector.podDisruptionBudget }}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector") }}
spec:
  {{- toYaml .Values.injector.podDisruptionBudget | nindent 2 }}
  selector:
    matchLabels: {{- include "conclave.injectorSelector" . | nindent 6 }}
{{- end }}

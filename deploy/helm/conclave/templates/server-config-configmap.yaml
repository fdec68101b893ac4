{{- if and (include "conclave.hasStorage" .) (not .Values.server.existingConfigSecret) }}
apiVersion: v1
kind: {{ include "conclave.configKind" . }}
{{ include "conclave.metadata" (dict "root" . "suffix" "-config" "annotations" (list (include "conclave.checksum" .))) }}
{{ ternary "stringData" "data" (eq (include "conclave.configKind" .) "Secret") }}:
  {{ include "conclave.configKey" . }}: |- {{- include "conclave.config" . | nindent 4 }}
{{- end }}

{{- if and (include "conclave.mode" .) .Values.global.psp.enable }}
{{ include "conclave.psp" (dict "root" . "hasClaims" (or .Values.server.dataStorage.enabled .Values.server.auditStorage.enabled)) }}
{{- end }}

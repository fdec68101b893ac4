{{- if and (include "conclave.mode" .) .Values.global.psp.enable }}
{{ include "conclave.pspRole" (dict "root" . "part" "") }}
{{- end }}

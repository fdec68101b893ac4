{{- if and (include "conclave.mode" .) .Values.global.psp.enable }}
{{ include "conclave.binding" (dict "root" . "suffix" "-psp" "role" (print (include "conclave.fullname" .) "-psp") "account" (include "conclave.serviceAccount" .)) }}
{{- end }}

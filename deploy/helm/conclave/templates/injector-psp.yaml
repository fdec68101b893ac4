{{- if and (include "conclave.hasInjector" .) .Values.global.psp.enable }}
{{ include "conclave.psp" (dict "root" . "part" "-agent-injector") }}
{{- end }}

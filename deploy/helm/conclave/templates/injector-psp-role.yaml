{{- if and (include "conclave.hasInjector" .) .Values.global.psp.enable }}
{{ include "conclave.pspRole" (dict "root" . "part" "-agent-injector") }}
{{- end }}

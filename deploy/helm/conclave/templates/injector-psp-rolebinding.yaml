{{- if and (include "conclave.hasInjector" .) .Values.global.psp.enable }}
{{- $name := print (include "conclave.fullname" .) "-agent-injector" }}
{{ include "conclave.binding" (dict "root" . "part" "-agent-injector" "suffix" "-psp" "role" (print $name "-psp") "account" $name) }}
{{- end }}

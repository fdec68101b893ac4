{{- if include "conclave.hasInjector" . }}
{{- $name := print (include "conclave.fullname" .) "-agent-injector" }}
{{ include "conclave.binding" (dict "root" . "part" "-agent-injector" "suffix" "-binding" "clusterWide" true "role" (print $name "-clusterrole") "account" $name) }}
{{- end }}

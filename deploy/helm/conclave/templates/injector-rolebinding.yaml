{{- if include "conclave.injectorsShareCertificate" . }}
{{- $name := print (include "conclave.fullname" .) "-agent-injector" }}
{{ include "conclave.binding" (dict "root" . "part" "-agent-injector" "suffix" "-leader-elector-binding" "role" (print $name "-leader-elector-role") "account" $name) }}
{{- end }}

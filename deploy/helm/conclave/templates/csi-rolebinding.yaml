{{- if include "conclave.hasCsi" . }}
{{- $name := print (include "conclave.fullname" .) "-csi-provider" }}
{{ include "conclave.binding" (dict "root" . "part" "-csi-provider" "suffix" "-rolebinding" "role" (print $name "-role") "account" $name) }}
{{- end }}

{{- if include "conclave.hasCsi" . }}
{{- $name := print (include "conclave.fullname" .) "-csi-provider" }}
{{ include "conclave.binding" (dict "root" . "part" "-csi-provider" "suffix" "-clusterrolebinding" "clusterWide" true "role" (print $name "-clusterrole") "account" $name) }}
{{- end }}

{{- if and (include "conclave.isHa" .) .Values.server.serviceAccount.serviceDiscovery.enabled }}
{{ include "conclave.binding" (dict "root" . "suffix" "-discovery-rolebinding" "role" (print (include "conclave.fullname" .) "-discovery-role") "account" (include "conclave.serviceAccount" .)) }}
{{- end }}

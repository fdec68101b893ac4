{{- $service := .Values.server.service }}
{{- if and (include "conclave.isHa" .) (include "conclave.hasService" .) $service.standby.enabled }}
{{ include "conclave.service" (dict "root" . "suffix" "-standby" "active" "false" "nodePort" $service.standbyNodePort "publishesAll" false
  "labels" (list $service.standby.extraLabels) "annotations" (list $service.annotations $service.standby.annotations)) }}
{{- end }}

{{- $service := .Values.server.service }}
{{- if and (include "conclave.isHa" .) (include "conclave.hasService" .) $service.active.enabled }}
{{- /* A terminating leader is not ready, but must stay in this Service until it has a successor. */}}
{{ include "conclave.service" (dict "root" . "suffix" "-active" "active" "true" "nodePort" $service.activeNodePort "publishesAll" true
  "labels" (list $service.active.extraLabels (dict "vault-active" "true")) "annotations" (list $service.annotations $service.active.annotations)) }}
{{- end }}

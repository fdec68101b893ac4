{{- if include "conclave.hasService" . }}
{{- $service := .Values.server.service }}
{{- $annotations := list $service.annotations }}
{{- if and .Values.global.openshift .Values.server.serviceCA.enabled }}
  {{- $annotations = append $annotations (dict "service.beta.openshift.io/serving-cert-secret-name" .Values.server.serviceCA.secretName) }}
{{- end }}
{{ include "conclave.service" (dict "root" . "nodePort" $service.nodePort "publishesAll" (not (include "conclave.isHa" .))
  "labels" (list $service.extraLabels) "annotations" $annotations) }}
{{- end }}

{{- if and .Values.global.openshift .Values.server.serviceCA.enabled }}
apiVersion: v1
kind: ConfigMap
{{ include "conclave.metadata" (dict "root" . "name" .Values.server.serviceCA.configMapName "annotations" (list (dict "service.beta.openshift.io/inject-cabundle" "true"))) }}
data: {}
{{- end }}

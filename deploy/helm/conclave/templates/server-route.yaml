{{- $route := .Values.server.route }}
{{- if and (include "conclave.hasService" .) $route.enabled .Values.global.openshift }}
apiVersion: route.openshift.io/v1
kind: Route
{{ include "conclave.metadata" (dict "root" . "labels" (list $route.labels) "annotations" (list $route.annotations)) }}
spec:
  to: {kind: Service, name: {{ include "conclave.backend" (list . $route.activeService) }}, weight: 100}
  port: {targetPort: {{ .Values.server.service.targetPort }}}
  {{- include "conclave.fields" (list . (pick $route "host" "tls")) | nindent 2 }}
{{- end }}

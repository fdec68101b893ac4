{{- $route := .Values.server.gateway.tlsRoute }}
{{- if and (include "conclave.hasService" .) $route.enabled }}
apiVersion: {{ $route.apiVersion }}
kind: TLSRoute
{{ include "conclave.metadata" (dict "root" . "labels" (list $route.labels) "annotations" (list $route.annotations)) }}
spec:
  {{- include "conclave.fields" (list . (dict "parentRefs" $route.parentRefs "hostnames" $route.hosts)) | nindent 2 }}
  rules:
    - backendRefs:
        - {name: {{ include "conclave.backend" (list . $route.activeService) }}, port: {{ .Values.server.service.port }}}
{{- end }}

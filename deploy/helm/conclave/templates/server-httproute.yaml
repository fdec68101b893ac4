{{- $route := .Values.server.httproute }}
{{- with .Values.server.gateway.httpRoute }}
  {{- if .enabled }}{{ $route = merge (dict "hostnames" .hosts "matches" (list .matches)) (omit . "matches") }}{{ end }}
{{- end }}
{{- if and (include "conclave.hasService" .) $route.enabled }}
apiVersion: {{ $route.apiVersion | default "gateway.networking.k8s.io/v1" }}
kind: HTTPRoute
{{ include "conclave.metadata" (dict "root" . "labels" (list $route.labels) "annotations" (list $route.annotations)) }}
spec:
  {{- include "conclave.fields" (list . (pick $route "parentRefs" "hostnames")) | nindent 2 }}
  rules:
    {{- range $route.additionalRules }}
    - {{ toJson . }}
    {{- end }}
    - backendRefs:
        - {name: {{ include "conclave.backend" (list . $route.activeService) }}, port: {{ .Values.server.service.port }}}
      {{- include "conclave.fields" (list . (pick $route "matches" "filters" "timeouts")) | nindent 6 }}
{{- end }}

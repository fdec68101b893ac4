{{- if and (include "conclave.mode" .) (include "conclave.hasMonitor" .) }}
{{- $monitor := .Values.serverTelemetry.serviceMonitor }}
{{- $release := omit (include "conclave.serverSelector" . | fromYaml) "component" }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "conclave.metadata" (dict "root" . "labels" (list ($monitor.selectors | default (dict "release" "prometheus")))) }}
spec:
  namespaceSelector:
    matchNames: [{{ include "conclave.namespace" . | quote }}]
  {{- /* The headless Service has every pod: active, standby and sealed. */}}
  selector:
    matchLabels: {{- include "conclave.strings" (list . $release ($monitor.matchLabels | default (dict "vault-internal" "true"))) | nindent 6 }}
  {{- include "conclave.fields" (list . (pick $monitor "scrapeClass")) | nindent 2 }}
  endpoints:
    - path: /v1/sys/metrics
      params: {format: [prometheus]}
      port: {{ $monitor.port | default (include "conclave.scheme" .) }}
      scheme: {{ $monitor.scheme | default (include "conclave.scheme" .) }}
      {{- if $monitor.tlsConfig }}
      tlsConfig: {{ toJson $monitor.tlsConfig }}
      {{- else if include "conclave.managesTls" . }}
      tlsConfig:
        serverName: {{ include "conclave.fullname" . }}.{{ include "conclave.namespace" . }}.svc
        ca: {secret: {name: {{ include "conclave.tlsSecret" . }}, key: ca.crt}}
      {{- else }}
      tlsConfig: {insecureSkipVerify: true}
      {{- end }}
      {{- include "conclave.fields" (list . (pick $monitor "interval" "scrapeTimeout" "authorization" "bearerTokenFile" "metricRelabelings")) | nindent 6 }}
{{- end }}

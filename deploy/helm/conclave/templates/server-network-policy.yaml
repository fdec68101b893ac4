{{- $policy := .Values.server.networkPolicy }}
{{- if and (include "conclave.mode" .) $policy.enabled }}
{{- $members := dict "matchLabels" (include "conclave.serverSelector" . | fromYaml) }}
{{- $job := dict "matchLabels" (dict "app.kubernetes.io/instance" .Release.Name "component" "init") }}
{{- $ports := list (dict "port" 8200 "protocol" "TCP") (dict "port" 8201 "protocol" "TCP") }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "conclave.metadata" (dict "root" .) }}
spec:
  podSelector: {{ toJson $members }}
  {{- /* The last rule of each list keeps the cluster together, whatever the user's rules say. */}}
  ingress:
    {{- range $policy.ingress }}
    - {{ toJson . }}
    {{- end }}
    - from: [{podSelector: {{ toJson $members }}}, {podSelector: {{ toJson $job }}}]
      ports: {{ toJson $ports }}
  {{- with $policy.egress }}
  egress:
    {{- toYaml . | nindent 4 }}
    - to: [{podSelector: {{ toJson $members }}}]
      ports: {{ toJson $ports }}
  {{- end }}
{{- end }}

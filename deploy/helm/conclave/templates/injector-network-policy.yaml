{{- if and (include "conclave.hasInjector" .) (or .Values.global.openshift .Values.server.networkPolicy.enabled) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector") }}
spec:
  podSelector:
    matchLabels: {{- include "conclave.injectorSelector" . | nindent 6 }}
  {{- /* The API server calls from outside the pod network, so the rule names no source. */}}
  ingress:
    - ports: [{port: {{ .Values.injector.port }}, protocol: TCP}]
{{- end }}

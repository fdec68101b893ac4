{{- /* Members find each other by these names, ready or not. A cluster needs them even without the other Services. */}}
{{- if or (include "conclave.hasService" .) (include "conclave.isHa" .) }}
{{- $service := .Values.server.service }}
apiVersion: v1
kind: Service
{{ include "conclave.metadata" (dict "root" . "suffix" "-internal" "labels" (list (dict "vault-internal" "true")) "annotations" (list $service.annotations $service.headless.annotations)) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- include "conclave.exposure" (list . (pick $service "ipFamilyPolicy" "ipFamilies")) }}
  selector: {{- include "conclave.serverSelector" . | nindent 4 }}
  ports:
    - {name: {{ include "conclave.scheme" . }}, port: {{ $service.port }}, targetPort: {{ $service.targetPort }}}
    - {name: https-internal, port: 8201, targetPort: 8201}
{{- end }}

{{- if include "conclave.hasInjector" . }}
{{- $service := .Values.injector.service }}
apiVersion: v1
kind: Service
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector" "suffix" "-svc" "labels" (list $service.extraLabels) "annotations" (list $service.annotations)) }}
spec:
  selector: {{- include "conclave.injectorSelector" . | nindent 4 }}
  ports:
    - {name: https, port: 443, targetPort: {{ .Values.injector.port }}}
{{- end }}

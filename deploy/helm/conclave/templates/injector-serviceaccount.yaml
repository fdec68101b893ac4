{{- if include "conclave.hasInjector" . }}
apiVersion: v1
kind: ServiceAccount
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector" "annotations" (list .Values.injector.serviceAccount.annotations)) }}
{{- end }}

{{- /* The first replica fills it. */}}
{{- if include "conclave.injectorsShareCertificate" . }}
apiVersion: v1
kind: Secret
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector" "name" (print (include "conclave.fullname" .) "-injector-certs")) }}
{{- end }}

{{- $account := .Values.server.serviceAccount }}
{{- if and (include "conclave.needsAccount" .) $account.create }}
{{- /* Annotations grant cloud roles, which a server with a known root token must not have. */}}
{{- $annotations := ternary list (list $account.annotations) (eq (include "conclave.mode" .) "dev") }}
apiVersion: v1
kind: ServiceAccount
{{ include "conclave.metadata" (dict "root" . "name" (include "conclave.serviceAccount" .) "labels" (list $account.extraLabels) "annotations" $annotations) }}
{{- end }}

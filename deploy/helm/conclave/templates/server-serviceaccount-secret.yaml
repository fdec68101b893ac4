{{- if and (include "conclave.needsAccount" .) .Values.server.serviceAccount.create .Values.server.serviceAccount.createSecret }}
{{- $account := include "conclave.serviceAccount" . }}
apiVersion: v1
kind: Secret
{{ include "conclave.metadata" (dict "root" . "name" (print $account "-token") "annotations" (list (dict "kubernetes.io/service-account.name" $account))) }}
type: kubernetes.io/service-account-token
{{- end }}

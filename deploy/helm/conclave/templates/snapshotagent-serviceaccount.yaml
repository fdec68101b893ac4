{{- $account := .Values.snapshotAgent.serviceAccount }}
{{- if and .Values.snapshotAgent.enabled $account.create }}
apiVersion: v1
kind: ServiceAccount
{{ include "conclave.metadata" (dict "root" . "name" (include "conclave.snapshotAccount" .) "labels" (list $account.extraLabels) "annotations" (list $account.annotations)) }}
{{- end }}

{{- if include "conclave.hasCsi" . }}
{{- $account := .Values.csi.serviceAccount }}
apiVersion: v1
kind: ServiceAccount
{{ include "conclave.metadata" (dict "root" . "part" "-csi-provider" "labels" (list $account.extraLabels) "annotations" (list $account.annotations)) }}
{{- end }}

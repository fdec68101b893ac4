{{- if include "conclave.hasCsi" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ include "conclave.metadata" (dict "root" . "part" "-csi-provider" "suffix" "-clusterrole" "clusterWide" true) }}
rules:
  - {apiGroups: [""], resources: [serviceaccounts/token], verbs: [create]}
{{- end }}

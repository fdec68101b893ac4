{{- if include "conclave.hasInjector" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector" "suffix" "-clusterrole" "clusterWide" true) }}
rules:
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [{{ include "conclave.fullname" . }}-agent-injector-cfg]
    verbs: [get, patch]
{{- end }}

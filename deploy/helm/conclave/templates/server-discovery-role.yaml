{{- if and (include "conclave.isHa" .) .Values.server.serviceAccount.serviceDiscovery.enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "conclave.metadata" (dict "root" . "suffix" "-discovery-role") }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, patch]}
{{- end }}

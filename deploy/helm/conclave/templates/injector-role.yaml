{{- if include "conclave.injectorsShareCertificate" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector" "suffix" "-leader-elector-role") }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ include "conclave.fullname" . }}-injector-certs], verbs: [get, patch]}
{{- end }}

{{- if include "conclave.hasCsi" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "conclave.metadata" (dict "root" . "part" "-csi-provider" "suffix" "-role") }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ .Values.csi.hmacSecretName | default (print (include "conclave.name" .) "-csi-provider-hmac-key") }}]
    verbs: [get]
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
{{- end }}

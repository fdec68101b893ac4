{{- if and .Values.server.init.enabled (include "conclave.hasStorage" .) (ne (include "conclave.replicas" .) "0") }}
{{- $init := .Values.server.init }}
{{- $name := print (include "conclave.fullname" .) "-init" }}
{{- $secret := $init.secretName | default (print (include "conclave.fullname" .) "-keys") }}
{{- $namespace := $init.secretNamespace | default (include "conclave.namespace" .) }}
{{- $command := list "conclave" "operator" "bootstrap" (print "-secret=" $namespace "/" $secret) (print "-key-shares=" $init.keyShares) (print "-key-threshold=" $init.keyThreshold) }}
{{- $command = concat $command (include "conclave.members" . | fromJsonArray) }}
{{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
{{ include "conclave.metadata" (dict "root" . "part" "-init") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "conclave.metadata" (dict "root" . "part" "-init" "namespace" $namespace) }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, patch], resourceNames: [{{ quote $secret }}]}
---
{{ include "conclave.binding" (dict "root" . "part" "-init" "namespace" $namespace "role" $name "account" $name) }}
---
apiVersion: batch/v1
kind: Job
{{ include "conclave.metadata" (dict "root" . "part" "-init" "annotations" (list $hook)) }}
spec:
  backoffLimit: 2
  template:
    metadata:
      {{- include "conclave.marks" (dict "root" . "labels" (list (dict "app.kubernetes.io/instance" .Release.Name "component" "init")) "annotations" (list $init.annotations)) | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "conclave.clientPod" (dict "root" . "name" "init" "command" $command) | nindent 6 }}
{{- end }}

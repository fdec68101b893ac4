{{- if include "conclave.mode" . }}
{{- /* Every member must respond. Exit code 2 means that it is sealed. */}}
{{- $script := `for member; do vault status -address="$member" || [ $? = 2 ]; done` }}
{{- $command := concat (list "/bin/sh" "-ec" $script "test") (include "conclave.members" . | fromJsonArray) }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "conclave.fullname" . }}-server-test
  namespace: {{ include "conclave.namespace" . | quote }}
  {{- include "conclave.marks" (dict "root" . "labels" (list .Values.server.extraLabels) "annotations" (list $hook)) | nindent 2 }}
spec:
  {{- include "conclave.clientPod" (dict "root" . "name" "server-test" "command" $command) | nindent 2 }}
{{- end }}

{{- if include "conclave.writesArchive" . }}
{{- $archive := .Values.server.archive }}
{{- $address := first (include "conclave.members" . | fromJsonArray) }}
{{- if include "conclave.hasService" . }}{{ $address = include "conclave.address" (list . false) }}{{ end }}
{{- $command := list "/bin/sh" "-ec" (include "conclave.archiveScript" .) "archive" (print "-address=" $address) "sys/storage/raft/snapshot-auto/config/default" }}
{{- range $name, $value := include "conclave.archiveFields" . | fromJson }}
  {{- $command = append $command (print $name "=" (ternary $value (toJson $value) (kindIs "string" $value))) }}
{{- end }}
{{- $pod := dict "root" . "name" "archive" "command" $command "secret" $archive.credentialsSecret "optionalVariables" dict }}
{{- with $archive.tokenSecret }}{{ $_ := set $pod.optionalVariables "ARCHIVE_TOKEN" (dict "name" . "key" "token") }}{{ end }}
{{- with include "conclave.rootTokenSecret" . }}{{ $_ := set $pod.optionalVariables "ROOT_TOKEN" (dict "name" . "key" "root-token") }}{{ end }}
{{- /* It runs after the init job, and has that job's labels, which the network policy admits. */}}
{{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-weight" "1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: batch/v1
kind: Job
{{ include "conclave.metadata" (dict "root" . "part" "-archive" "annotations" (list $hook)) }}
spec:
  backoffLimit: 4
  template:
    metadata:
      {{- include "conclave.marks" (dict "root" . "labels" (list (dict "app.kubernetes.io/instance" .Release.Name "component" "init")) "annotations" (list .Values.server.init.annotations)) | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      {{- include "conclave.clientPod" $pod | nindent 6 }}
{{- end }}

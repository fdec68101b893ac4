{{/* Parts of pods that several templates share. The defaults meet the Pod Security standard "restricted". */}}

{{/* Arguments: the root, the user's security contexts, and the values with uid and gid. OpenShift assigns the ids itself. */}}
{{- define "conclave.podSecurity" -}}
{{- $default := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (first .).Values.global.openshift }}
  {{- $group := int (last .).gid }}
  {{- $default = merge $default (dict "runAsUser" (int (last .).uid) "runAsGroup" $group "fsGroup" $group "fsGroupChangePolicy" "OnRootMismatch") }}
{{- end }}
{{- include "conclave.fields" (list (first .) (dict "securityContext" ((index . 1).pod | default $default))) }}
{{- end }}

{{/* Arguments: the root, and the user's security contexts. */}}
{{- define "conclave.containerSecurity" -}}
{{- $default := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- include "conclave.fields" (list (first .) (dict "securityContext" ((last .).container | default $default))) }}
{{- end }}

{{/* Where a pod runs, and how it pulls images. Arguments: the root, and the component's values. */}}
{{- define "conclave.placement" -}}
{{- $secrets := list }}
{{- range (first .).Values.global.imagePullSecrets }}
  {{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- $fields := pick (last .) "affinity" "nodeSelector" "priorityClassName" "tolerations" "topologySpreadConstraints" }}
{{- include "conclave.fields" (list (first .) (set $fields "imagePullSecrets" $secrets)) }}
{{- end }}

{{- define "conclave.probeTimes" -}}
{{ pick . "initialDelaySeconds" "periodSeconds" "timeoutSeconds" "successThreshold" "failureThreshold" | toYaml }}
{{- end }}

{{/* The user's environment variables. Argument: the component's values. */}}
{{- define "conclave.extraEnvironment" -}}
{{- range $name, $value := .extraEnvironmentVars }}
- {name: {{ $name | replace "." "_" | upper | quote }}, value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}}
{{- end }}
{{- range .extraSecretEnvironmentVars }}
- {name: {{ quote .envName }}, valueFrom: {secretKeyRef: {name: {{ quote .secretName }}, key: {{ quote .secretKey }}}}}
{{- end }}
{{- end }}

{{/* A variable with the server's CA certificate, if the chart knows it. Arguments: the root, and the variable's name. */}}
{{- define "conclave.authorityVariable" -}}
{{- if include "conclave.managesTls" (first .) -}}
- {name: {{ last . }}, valueFrom: {secretKeyRef: {name: {{ include "conclave.tlsSecret" (first .) }}, key: ca.crt}}}
{{- end }}
{{- end }}

{{/* The user's volumes for the server, as JSON with the lists `volumes` and `volumeMounts`. */}}
{{- define "conclave.userVolumes" -}}
{{- $volumes := .Values.server.volumes | default list }}
{{- $mounts := .Values.server.volumeMounts | default list }}
{{- range .Values.server.extraVolumes }}
  {{- $name := print "userconfig-" .name }}
  {{- $source := dict (ternary "secretName" "name" (eq .type "secret")) .name "defaultMode" (.defaultMode | default 420) }}
  {{- $volumes = append $volumes (dict "name" $name .type $source) }}
  {{- $mounts = append $mounts (dict "name" $name "readOnly" true "mountPath" (print (.path | default "/vault/userconfig") "/" .name)) }}
{{- end }}
{{- toJson (dict "volumes" $volumes "volumeMounts" $mounts) }}
{{- end }}

{{/* The spec of a pod that runs one command against the server. Keys: root, name, command; optionally `secret`, which is
     mounted at /vault/NAME, and `optionalVariables`, each with the name and key of a Secret that may be missing. */}}
{{- define "conclave.clientPod" -}}
{{- $root := .root }}
{{- $server := $root.Values.server }}
{{- $user := include "conclave.userVolumes" $root | fromJson }}
{{- if .secret }}
  {{- $_ := set $user "volumes" (append $user.volumes (dict "name" "conclave-secret" "secret" (dict "secretName" .secret))) }}
  {{- $_ := set $user "volumeMounts" (append $user.volumeMounts (dict "name" "conclave-secret" "mountPath" (print "/vault/" .name))) }}
{{- end -}}
restartPolicy: Never
{{ include "conclave.podSecurity" (list $root $server.statefulSet.securityContext $server) }}
{{ include "conclave.placement" (list $root (pick $server "nodeSelector" "tolerations")) }}
{{ include "conclave.fields" (list $root (pick $user "volumes")) }}
containers:
  - name: {{ .name }}
    image: {{ include "conclave.image" (list $root $server.image) }}
    imagePullPolicy: {{ $server.image.pullPolicy }}
    command: {{- toYaml .command | nindent 6 }}
    {{- include "conclave.containerSecurity" (list $root $server.statefulSet.securityContext) | nindent 4 }}
    {{- include "conclave.fields" (list $root (dict "volumeMounts" $user.volumeMounts "resources" $server.init.resources)) | nindent 4 }}
    env:
      {{- include "conclave.authorityVariable" (list $root "VAULT_CACERT_BYTES") | nindent 6 }}
      {{- /* The server's proxy leads out of the cluster. */}}
      {{- $variables := omit ($server.extraEnvironmentVars | default dict) "HTTPS_PROXY" "https_proxy" }}
      {{- include "conclave.extraEnvironment" (dict "extraEnvironmentVars" $variables) | nindent 6 }}
      {{- range $name, $source := .optionalVariables }}
      - {name: {{ $name }}, valueFrom: {secretKeyRef: {{ set $source "optional" true | toJson }}}}
      {{- end }}
      - {name: HOME, value: /home/vault}
{{- end }}

{{/* The archive in a bucket. Its settings are stored in the cluster, so a job writes them through the API, with a token. */}}

{{/* A drill must not touch production's archive. */}}
{{- define "conclave.wantsArchive" -}}
{{- if and .Values.server.archive.bucket (not .Values.server.pauseJobs) (ne (include "conclave.replicas" .) "0") }}
  {{- include "conclave.hasStorage" . }}
{{- end }}
{{- end }}

{{/* The Secret with the root token of a new cluster. A pod can only use the Secrets of its own namespace. */}}
{{- define "conclave.rootTokenSecret" -}}
{{- $init := .Values.server.init }}
{{- $namespace := include "conclave.namespace" . }}
{{- if and .Release.IsInstall $init.enabled (eq ($init.secretNamespace | default $namespace) $namespace) }}
  {{- $init.secretName | default (print (include "conclave.fullname" .) "-keys") }}
{{- end }}
{{- end }}

{{- define "conclave.writesArchive" -}}
{{- if and (include "conclave.wantsArchive" .) (or .Values.server.archive.tokenSecret (include "conclave.rootTokenSecret" .)) }}true{{ end }}
{{- end }}

{{/* The fields of snapshot-auto/config/NAME, as JSON. Credentials are read from files, so that no manifest has them. */}}
{{- define "conclave.archiveFields" -}}
{{- $archive := .Values.server.archive }}
{{- $fields := dict "storage_type" "aws-s3" "aws_s3_bucket" $archive.bucket "aws_s3_region" ($archive.region | default "us-east-1")
  "aws_s3_endpoint" ($archive.endpoint | default "") "aws_s3_force_path_style" (not (empty $archive.endpoint))
  "path_prefix" ($archive.prefix | default (print (include "conclave.namespace" .) "/" (include "conclave.fullname" .)))
  "interval" ($archive.interval | default "1h") "retain" ($archive.retain | default 168) }}
{{- range list "aws_access_key_id" "aws_secret_access_key" }}
  {{- $_ := set $fields . (ternary "" (print "@/vault/archive/" (upper .)) (empty $archive.credentialsSecret)) }}
{{- end }}
{{- range $name, $value := $archive.settings }}
  {{- if has $name (list "aws_access_key_id" "aws_secret_access_key" "aws_session_token") }}
    {{- fail (printf "server.archive.settings must not have %s: use server.archive.credentialsSecret, or the pod's identity" $name) }}
  {{- else if eq $name "take_over" }}
    {{- fail "server.archive.settings must not have take_over: every copy of this release would claim the archive" }}
  {{- end }}
  {{- $_ := set $fields $name $value }}
{{- end }}
{{- toJson $fields }}
{{- end }}

{{/* Argo CD treats every sync as an installation, also after the Secret with the root token is deleted. */}}
{{- define "conclave.archiveScript" -}}
export VAULT_TOKEN="${ARCHIVE_TOKEN:-$ROOT_TOKEN}"
[ -z "$VAULT_TOKEN" ] || exec conclave write "$@"
echo "The archive was not changed: server.archive.tokenSecret must name a Secret with the key 'token'." >&2
exit {{ if .Values.server.archive.tokenSecret }}1{{ else }}0{{ end }}
{{- end }}

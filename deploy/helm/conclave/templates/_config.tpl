{{/* The server's configuration: the text from the values, adapted to this release. */}}

{{/* JSON with the mode's configuration from the values in the key `text`. */}}
{{- define "conclave.configValue" -}}
{{- $server := .Values.server }}
{{- $text := $server.standalone.config }}
{{- if include "conclave.isHa" . }}
  {{- $text = ternary $server.ha.raft.config ($server.ha.config | default $server.ha.raft.config) $server.ha.raft.enabled }}
{{- end }}
{{- toJson (dict "text" $text) }}
{{- end }}

{{- define "conclave.hasDefaultConfig" -}}
{{- $isGiven := or .Values.server.existingConfigSecret (include "conclave.configValue" . | fromJson).text }}
{{- if not $isGiven }}{{ include "conclave.hasStorage" . }}{{ end }}
{{- end }}

{{/* The text for the mode, rendered, without comment lines. */}}
{{- define "conclave.givenConfig" -}}
{{- $text := (include "conclave.configValue" . | fromJson).text | default (.Files.Get "files/server.hcl") }}
{{- if not (kindIs "string" $text) }}
  {{- fail "structured server config is not supported, value must be a string" }}
{{- end }}
{{- regexReplaceAll `(?m)^[ \t]*(#|//).*\n?` (tpl $text .) "" | trim }}
{{- end }}

{{- define "conclave.config" -}}
{{- $text := include "conclave.givenConfig" . }}
{{- if and (include "conclave.usesStore" .) (not .Values.server.existingConfigSecret) }}{{ include "conclave.checkStore" . }}{{ end }}
{{- include (ternary "conclave.jsonConfig" "conclave.hclConfig" (hasPrefix "{" $text)) (list . $text) }}
{{- end }}

{{/* JSON is not adapted, so values that need a change of the text are rejected. */}}
{{- define "conclave.jsonConfig" -}}
{{- $root := first . }}
{{- $config := mustFromJson (last .) }}
{{- if or $root.Values.server.seal.staticKeySecret $root.Values.server.seal.config }}
  {{- fail "server.seal needs a configuration in HCL; put the seal into your JSON instead" }}
{{- end }}
{{- if ($root.Values.server.webhooks).allowedAddresses }}
  {{- fail "server.webhooks needs a configuration in HCL; put the webhooks block into your JSON instead" }}
{{- end }}
{{- if and (include "conclave.managesTls" $root) (not (include "conclave.hasOwnCertificate" $root)) }}
  {{- fail "global.tlsDisable is false, but the configuration in JSON has no tls_cert_file" }}
{{- end }}
{{- if include "conclave.otherStorage" $root }}
  {{- fail (printf "the chart cannot replace storage %q in JSON: change it to \"raft\"" (include "conclave.otherStorage" $root)) }}
{{- end }}
{{- if $root.Values.server.pauseJobs }}{{ $_ := set $config "pause_jobs" true }}{{ end }}
{{- set $config "disable_mlock" (dig "disable_mlock" true $config) | toJson }}
{{- end }}

{{- define "conclave.hclConfig" -}}
{{- $root := first . }}
{{- $text := last . }}
{{- $server := $root.Values.server }}
{{- if include "conclave.otherStorage" $root }}
  {{- $raft := printf "storage \"raft\" {\n  path = %q\n}" $server.dataStorage.mountPath }}
  {{- $text = regexReplaceAllLiteral (include "conclave.storagePattern" $root) $text $raft }}
{{- end }}
{{- if and (include "conclave.isHa" $root) (include "conclave.usesStore" $root) }}
  {{- $text = include "conclave.withPeers" $text }}
{{- else if and (include "conclave.isHa" $root) (not (contains "leader_api_addr" $text)) }}
  {{- $text = include "conclave.withMembers" (list $root $text) }}
{{- end }}
{{- if and (include "conclave.managesTls" $root) (not (include "conclave.hasOwnCertificate" $root)) }}
  {{- $files := "\n  tls_cert_file = \"/vault/server-tls/tls.crt\"\n  tls_key_file = \"/vault/server-tls/tls.key\"\n  tls_auto_reload = true" }}
  {{- $text = regexReplaceAll `\s*\btls_disable\s*=\s*"?\w+"?` $text "" }}
  {{- $text = regexReplaceAll `\blistener\s+"?tcp"?\s*\{` $text (print "${0}" $files) }}
{{- end }}
{{- $text }}
{{- if $server.seal.config }}
{{ tpl $server.seal.config $root | trim }}
{{- else if $server.seal.staticKeySecret }}
seal "static" {
  current_key_id = "key"
  current_key = "file:///vault/seal/key"
}
{{- end }}
{{- with ($server.webhooks).allowedAddresses }}
{{- if regexMatch `(?m)^\s*webhooks[\s=]*\{` $text }}
  {{- fail "server.webhooks.allowedAddresses is set, but the configuration has a webhooks block already" }}
{{- end }}
webhooks {
  allowed_addresses = {{ toJson . }}
}
{{- end }}
{{- $traces := $root.Values.serverTelemetry.traces | default dict }}
{{- if $traces.endpoint }}
{{- if regexMatch `(?m)^\s*traces[\s=]*\{` $text }}
  {{- fail "serverTelemetry.traces.endpoint is set, but the configuration has a traces block already" }}
{{- end }}
traces {
  endpoint = {{ quote $traces.endpoint }}
  {{- if not (kindIs "invalid" $traces.sampleRatio) }}
  sample_ratio = {{ quote $traces.sampleRatio }}
  {{- end }}
}
{{- end }}
{{- if $server.pauseJobs }}
{{- if regexMatch `\bpause_jobs\W*=` $text }}
  {{- fail "server.pauseJobs is set, but the configuration has pause_jobs already" }}
{{- end }}
pause_jobs = true
{{- end }}
{{- if not (regexMatch `\bdisable_mlock\s*=` $text) }}
disable_mlock = true
{{- end }}
{{- end }}

{{/* The type of the text's storage, if the chart replaces it with Raft on the pod's volume. */}}
{{- define "conclave.otherStorage" -}}
{{- $given := include "conclave.givenStorage" . }}
{{- if not (or (has $given (list "raft" "inmem")) (include "conclave.usesStore" .)) }}{{ $given }}{{ end }}
{{- end }}

{{/* Matches a storage block in HCL that has no blocks within. */}}
{{- define "conclave.storagePattern" -}}
\b(storage|backend)\s+"?\w+"?\s*\{("(\\.|[^"\\])*"|[^"}])*\}
{{- end }}

{{/* A listener names a certificate. The blocks of etcd and Consul have the key tls_cert_file too. */}}
{{- define "conclave.hasOwnCertificate" -}}
{{- $text := include "conclave.givenConfig" . }}
{{- if hasPrefix "{" $text }}{{ $text = toJson (omit (mustFromJson $text) "storage" "backend") }}{{ end }}
{{- if contains "tls_cert_file" (regexReplaceAll (include "conclave.storagePattern" .) $text "") }}true{{ end }}
{{- end }}

{{/* Add a retry_join for each pod. They replace blocks with auto_join, and keep the TLS settings of those. */}}
{{- define "conclave.withMembers" -}}
{{- $root := first . }}
{{- $pattern := `\s*retry_join[\s=]*\{[^}]*\}` }}
{{- $settings := regexFindAll `leader_\w+\s*=\s*"[^"]*"` (regexFind $pattern (last .)) -1 }}
{{- $authority := get ($root.Values.server.extraEnvironmentVars | default dict) "VAULT_CACERT" }}
{{- if include "conclave.managesTls" $root }}{{ $authority = "/vault/server-tls/ca.crt" }}{{ end }}
{{- if and $authority (not $settings) }}{{ $settings = list (printf "leader_ca_cert_file = %q" $authority) }}{{ end }}
{{- $blocks := "" }}
{{- range include "conclave.members" $root | fromJsonArray }}
  {{- $lines := prepend $settings (printf "leader_api_addr = %q" .) | join "\n    " }}
  {{- $blocks = printf "%s\n  retry_join {\n    %s\n  }" $blocks $lines }}
{{- end }}
{{- regexReplaceAll `\bstorage\s+"?raft"?\s*\{` (regexReplaceAll $pattern (last .) "") (print "${0}" $blocks) }}
{{- end }}

{{/* The annotation that restarts pods after a change. It leaves out retry_join, so that scaling restarts no pod. */}}
{{- define "conclave.checksum" -}}
{{- $rolls := eq (include "conclave.updateStrategy" .) "RollingUpdate" }}
{{- $isWanted := or .Values.server.configAnnotation (include "conclave.switch" (list .Values.server.includeConfigAnnotation $rolls)) }}
{{- if and $isWanted (include "conclave.hasStorage" .) -}}
vault.hashicorp.com/config-checksum: {{ regexReplaceAll `\s*retry_join \{[^}]*\}` (include "conclave.config" .) "" | sha256sum | quote }}
{{- end }}
{{- end }}

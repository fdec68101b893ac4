{{/* The injector's settings: `conclave injector -h` explains them. */}}
{{- define "conclave.injectorEnvironment" -}}
{{- $injector := .Values.injector }}
{{- $name := print (include "conclave.fullname" .) "-agent-injector" }}
{{- $host := print $name "-svc." (include "conclave.namespace" .) }}
- {name: AGENT_INJECT_LISTEN, value: ":{{ $injector.port }}"}
- {name: AGENT_INJECT_LOG_LEVEL, value: {{ quote $injector.logLevel }}}
- {name: AGENT_INJECT_LOG_FORMAT, value: {{ quote $injector.logFormat }}}
- {name: AGENT_INJECT_VAULT_ADDR, value: {{ include "conclave.externalAddress" . | default (include "conclave.address" (list . false)) | quote }}}
- {name: AGENT_INJECT_VAULT_AUTH_PATH, value: {{ quote $injector.authPath }}}
- {name: AGENT_INJECT_VAULT_IMAGE, value: {{ include "conclave.image" (list . $injector.agentImage) | quote }}}
- {name: AGENT_INJECT_REVOKE_ON_SHUTDOWN, value: {{ quote $injector.revokeOnShutdown }}}
{{- if $injector.certs.secretName }}
- {name: AGENT_INJECT_TLS_CERT_FILE, value: /etc/webhook/certs/{{ $injector.certs.certName }}}
- {name: AGENT_INJECT_TLS_KEY_FILE, value: /etc/webhook/certs/{{ $injector.certs.keyName }}}
{{- else }}
- {name: AGENT_INJECT_TLS_AUTO, value: {{ $name }}-cfg}
- {name: AGENT_INJECT_TLS_AUTO_HOSTS, value: "{{ $name }}-svc,{{ $host }},{{ $host }}.svc"}
{{- end }}
{{- if $injector.metrics.enabled }}
- {name: AGENT_INJECT_TELEMETRY_PATH, value: /metrics}
{{- end }}
{{- if include "conclave.injectorsShareCertificate" . }}
- {name: AGENT_INJECT_USE_LEADER_ELECTOR, value: "true"}
- {name: AGENT_INJECT_TLS_SECRET, value: {{ include "conclave.fullname" . }}-injector-certs}
- {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
{{- end }}
{{- if .Values.global.openshift }}
- {name: AGENT_INJECT_SET_SECURITY_CONTEXT, value: "false"}
{{- end }}
{{- $isSupported := semverCompare ">= 1.29-0" .Capabilities.KubeVersion.Version }}
- {name: AGENT_INJECT_NATIVE_SIDECAR, value: {{ include "conclave.switch" (list $injector.nativeSidecar $isSupported) | default false | quote }}}
{{- with $injector.agentDefaults }}
{{- range $key, $value := pick . "cpuRequest" "cpuLimit" "memRequest" "memLimit" "ephemeralRequest" "ephemeralLimit" }}
- {name: AGENT_INJECT_{{ snakecase $key | upper }}, value: {{ $value | default "" | quote }}}
{{- end }}
- {name: AGENT_INJECT_DEFAULT_TEMPLATE, value: {{ quote .template }}}
- {name: AGENT_INJECT_TEMPLATE_CONFIG_EXIT_ON_RETRY_FAILURE, value: {{ quote .templateConfig.exitOnRetryFailure }}}
{{- with .templateConfig.staticSecretRenderInterval }}
- {name: AGENT_INJECT_TEMPLATE_STATIC_SECRET_RENDER_INTERVAL, value: {{ quote . }}}
{{- end }}
{{- end }}
{{ include "conclave.authorityVariable" (list . "AGENT_INJECT_VAULT_CACERT_BYTES") }}
{{- end }}

{{/* The name of the webhook for a caBundle. The injector and cert-manager write that field, too, and server-side apply
     rejects changes to fields that others own. A webhook with another name is a new entry, which has no such conflict. */}}
{{- define "conclave.webhookName" -}}
{{ with . }}ca-{{ sha256sum . | trunc 8 }}.{{ end }}vault.hashicorp.com
{{- end }}

{{/* JSON with the webhook's name and caBundle. An upgrade that changes the source of the certificate keeps the current
     bundle, because the old pods serve until the new ones are ready. */}}
{{- define "conclave.webhookTrust" -}}
{{- $certs := .Values.injector.certs }}
{{- $secret := $certs.secretName | default "" }}
{{- $bundle := $certs.caBundle | default "" }}
{{- $name := include "conclave.webhookName" $bundle }}
{{- with include "conclave.liveWebhook" . | fromJson }}
  {{- $webhook := $.Values.injector.webhook | default dict }}
  {{- if and $secret (not .secret) (not (or $bundle $webhook.annotations $.Values.injector.webhookAnnotations)) }}
    {{- fail "nothing was changed: the API server would not trust injector.certs.secretName; set injector.certs.caBundle too" }}
  {{- end }}
  {{- if and $bundle (not (contains "-----BEGIN CERTIFICATE-----" (b64dec $bundle))) }}
    {{- fail "nothing was changed: injector.certs.caBundle must be PEM certificates in base64" }}
  {{- end }}
  {{- $staysInUse := or (ne $secret .secret) (and (not $secret) (ne $name .name)) }}
  {{- $wouldConflict := and $bundle (eq $name .name) }}
  {{- if and .caBundle (or $staysInUse $wouldConflict) }}
    {{- $given := b64dec $bundle }}
    {{- $current := b64dec .caBundle }}
    {{- if contains $given $current }}
      {{- $bundle = .caBundle }}
    {{- else }}
      {{- $bundle = print (trim $given) "\n" $current | b64enc }}
    {{- end }}
    {{- if $certs.caBundle }}{{ $name = include "conclave.webhookName" $bundle }}{{ end }}
  {{- end }}
{{- end }}
{{- toJson (dict "name" $name "caBundle" $bundle) }}
{{- end }}

{{/* JSON with the name and caBundle of the webhook in the cluster, and the Secret with its certificate; empty without one. */}}
{{- define "conclave.liveWebhook" -}}
{{- $name := print (include "conclave.fullname" .) "-agent-injector" }}
{{- $found := dict }}
{{- if and .Release.IsUpgrade .Values.global.checkUpgrades }}
  {{- range (lookup "admissionregistration.k8s.io/v1" "MutatingWebhookConfiguration" "" (print $name "-cfg")).webhooks }}
    {{- $found = dict "name" .name "caBundle" .clientConfig.caBundle "secret" "" }}
    {{- range dig "spec" "template" "spec" "volumes" list (lookup "apps/v1" "Deployment" (include "conclave.namespace" $) $name) }}
      {{- if eq .name "webhook-certs" }}{{ $_ := set $found "secret" .secret.secretName }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $found }}
{{- end }}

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

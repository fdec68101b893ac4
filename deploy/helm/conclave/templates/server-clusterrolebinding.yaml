{{- $account := .Values.server.serviceAccount }}
{{- if and (include "conclave.needsAccount" .) .Values.server.authDelegator.enabled (or $account.create $account.name) }}
{{ include "conclave.binding" (dict "root" . "suffix" "-server-binding" "clusterWide" true "role" "system:auth-delegator" "account" (include "conclave.serviceAccount" .)) }}
{{- end }}

{{- if and (include "conclave.hasCsi" .) .Values.csi.agent.enabled }}
apiVersion: v1
kind: ConfigMap
{{ include "conclave.metadata" (dict "root" . "part" "-csi-provider" "suffix" "-agent-config") }}
data:
  config.hcl: |
    listener "unix" {
      address = "/var/run/vault/agent.sock"
      tls_disable = true
    }
    cache {
      {{- /* The provider keeps its tokens when the agent restarts, so the agent must go on renewing them. */}}
      persist "kubernetes" {
        path = "/var/run/conclave-cache"
        keep_after_import = true
      }
    }
    vault {
      address = {{ include "conclave.address" (list . false) | quote }}
    }
{{- end }}

# In the manner of a file for Vault's chart: its own certificate, and members that are discovered.
global: {tlsDisable: false}
server:
  extraEnvironmentVars: {VAULT_CACERT: /vault/userconfig/tls/ca.crt, VAULT_ADDR: "https://localhost:8200"}
  extraVolumes: [{type: secret, name: tls}]
  volumes: [{name: scratch, emptyDir: {}}]
  volumeMounts: [{name: scratch, mountPath: /tmp}]
  livenessProbe: {enabled: true}
  ha:
    enabled: true
    raft:
      enabled: true
      config: |
        listener "tcp" {
          address = "[::]:8200"
          tls_cert_file = "/vault/userconfig/tls/tls.crt"
          tls_key_file = "/vault/userconfig/tls/tls.key"
        }
        storage "raft" {
          path = "/vault/data"
          retry_join {
            auto_join = "provider=k8s namespace=\"{{ .Release.Namespace }}\""
            leader_tls_servername = "vault"
          }
        }
        service_registration "kubernetes" {}

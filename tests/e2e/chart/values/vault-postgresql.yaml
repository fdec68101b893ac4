# In the manner of a file for Vault's chart: PostgreSQL instead of Raft, with its URL and its CA in Secrets.
server:
  extraSecretEnvironmentVars: [{envName: VAULT_PG_CONNECTION_URL, secretName: database, secretKey: url}]
  extraVolumes: [{type: secret, name: database-tls}]
  livenessProbe: {enabled: true, path: "/v1/sys/health?standbyok=true"}
  ha:
    enabled: true
    raft: {enabled: false}
    config: |
      listener "tcp" {
        address = "[::]:8200"
        cluster_address = "[::]:8201"
        tls_disable = 1
      }
      storage "postgresql" {
        ha_enabled = "true"
      }
      service_registration "kubernetes" {}

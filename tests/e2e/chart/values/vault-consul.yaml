# In the manner of a file for Vault's chart: its images, its template names, and a storage that we do not have.
injector:
  image: {repository: hashicorp/vault-k8s, tag: 1.4.0}
server:
  image: {tag: 1.16.2}
  annotations: |
    owner: {{ template "vault.fullname" . }}
  ha:
    enabled: true
    config: |
      ui = true
      listener "tcp" {
        address = "[::]:8200"
        tls_disable = 1
      }
      storage "consul" {
        address = "HOST_IP:8500"
        token = "${token}"
      }
      # seal "awskms" {}

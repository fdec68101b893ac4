# In the manner of a file for Vault's chart: etcd with a client certificate. The listener's certificate is the chart's.
global: {tlsDisable: false}
server:
  extraVolumes: [{type: secret, name: etcd-tls}]
  ha:
    enabled: true
    config: |
      listener "tcp" {
        address = "[::]:8200"
      }
      storage "etcd" {
        address = "https://etcd-0.etcd:2379,https://etcd-1.etcd:2379,https://etcd-2.etcd:2379"
        etcd_api = "v3"
        tls_ca_file = "/vault/userconfig/etcd-tls/ca.crt"
        tls_cert_file = "/vault/userconfig/etcd-tls/tls.crt"
        tls_key_file = "/vault/userconfig/etcd-tls/tls.key"
      }

# One node of a cluster. Copy this file to /etc/conclave/, and change names, addresses and certificates. The page
# docs/reference/configuration.md lists every key.
cluster_name = "production"
api_addr     = "https://node-1.example:8200"
cluster_addr = "https://node-1.example:8201"
ui           = true

storage "raft" {
  path    = "/var/lib/conclave"
  node_id = "node-1"

  # Where a new node looks for its cluster. Name all nodes; the node itself is skipped.
  retry_join {
    leader_api_addr     = "https://node-1.example:8200"
    leader_ca_cert_file = "/etc/conclave/ca.pem"
  }
  retry_join {
    leader_api_addr     = "https://node-2.example:8200"
    leader_ca_cert_file = "/etc/conclave/ca.pem"
  }
  retry_join {
    leader_api_addr     = "https://node-3.example:8200"
    leader_ca_cert_file = "/etc/conclave/ca.pem"
  }
}

listener "tcp" {
  address         = "0.0.0.0:8200"
  cluster_address = "0.0.0.0:8201"
  tls_cert_file   = "/etc/conclave/tls.pem"
  tls_key_file    = "/etc/conclave/tls-key.pem"
}

# Every request and its response, with secrets as salted hashes. The same on every node.
audit "file" "log" {
  options = {
    file_path = "/var/log/conclave/audit.log"
  }
}

# Encrypted snapshots on this node's disk. They are lost with the machine, so reports do not count them as a backup.
# For backups, run `conclave backup enable`: see docs/guides/operate/backups.md.
snapshots {
  path     = "/var/backups/conclave"
  interval = "1h"
  retain   = 24
}

telemetry {
  prometheus_retention_time = "30s"
}

# One configuration for all three nodes. Their addresses and the password (PGPASSWORD) come from the environment.
cluster_name = "compose"
ui           = true

storage "postgresql" {
  connection_url = "postgres://conclave@postgresql/conclave?sslmode=disable" # elsewhere, use sslmode=verify-full
  ha_enabled     = true
}

listener "tcp" {
  address         = "0.0.0.0:8200"
  cluster_address = "0.0.0.0:8201"
  tls_disable     = true # a demonstration on one machine; give it tls_cert_file and tls_key_file elsewhere
}

# Consul, Nomad and MongoDB.

resource "vault_consul_secret_backend" "consul" {
  path                      = "consul"
  address                   = var.consul_address
  token                     = var.management_token
  default_lease_ttl_seconds = var.changed ? 7200 : 3600
}

resource "vault_consul_secret_backend_role" "deploy" {
  backend            = vault_consul_secret_backend.consul.path
  name               = "deploy"
  consul_policies    = var.changed ? ["reader", "writer"] : ["reader"]
  consul_roles       = ["team"]
  service_identities = ["web:dc1,dc2"]
  ttl                = 600
  max_ttl            = var.changed ? 1200 : 0
}

resource "vault_nomad_secret_backend" "nomad" {
  backend               = "nomad"
  address               = var.nomad_address
  token                 = var.management_token
  max_token_name_length = var.changed ? 64 : 128
  ttl                   = 600
  max_ttl               = var.changed ? 1200 : 900
}

resource "vault_nomad_secret_role" "deploy" {
  backend  = vault_nomad_secret_backend.nomad.backend
  role     = "deploy"
  type     = "client"
  policies = var.changed ? ["reader", "other"] : ["reader"]
  global   = var.changed
}

data "vault_nomad_access_token" "deploy" {
  backend    = vault_nomad_secret_backend.nomad.backend
  role       = vault_nomad_secret_role.deploy.role
  depends_on = [vault_nomad_secret_role.deploy]
}

resource "vault_mount" "database" {
  path = "database"
  type = "database"
}

resource "vault_database_secret_backend_connection" "shop" {
  backend       = vault_mount.database.path
  name          = "shop"
  allowed_roles = var.changed ? ["*"] : ["reader"]
  mongodb {
    connection_url = var.mongodb_url
    username       = "admin"
    password       = var.mongodb_password
    write_concern  = jsonencode({ wmode = "majority", wtimeout = var.changed ? 3000 : 2000 })
  }
}

resource "vault_database_secret_backend_role" "reader" {
  backend             = vault_mount.database.path
  name                = "reader"
  db_name             = vault_database_secret_backend_connection.shop.name
  creation_statements = [jsonencode({ db = "admin", roles = [{ role = "read", db = "shop" }] })]
}

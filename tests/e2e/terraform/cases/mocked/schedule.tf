resource "vault_mount" "database" {
  path = "database"
  type = "database"
}

resource "vault_database_secret_backend_connection" "shop" {
  backend         = vault_mount.database.path
  name            = "shop"
  allowed_roles   = var.changed ? ["app", "web"] : ["app"]
  rotation_period = 5

  postgresql {
    connection_url = var.postgres_url
    username       = "keeper"
    # A new version makes the provider send the first password again.
    password_wo         = "keeper-0"
    password_wo_version = var.changed ? 2 : 1
  }
}

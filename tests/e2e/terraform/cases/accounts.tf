# Engines that create accounts in other systems: a real PostgreSQL and a real directory.

resource "vault_password_policy" "letters" {
  name   = "letters"
  policy = "length = 24\nrule \"charset\" { charset = \"abcdefgh\" }"
}

resource "vault_mount" "database" {
  path = "database"
  type = "database"
}

resource "vault_database_secret_backend_connection" "shop" {
  backend         = vault_mount.database.path
  name            = "shop"
  allowed_roles   = var.changed ? ["*"] : ["reader", "reports"]
  password_policy = vault_password_policy.letters.name
  postgresql {
    connection_url          = var.postgres_url
    username                = "postgres"
    password                = var.postgres_password
    max_open_connections    = var.changed ? 3 : 2
    max_idle_connections    = 1
    max_connection_lifetime = 300
    password_authentication = "scram-sha-256"
    username_template       = "shop-{{random 8 | lowercase}}"
    disable_escaping        = var.changed
  }
}

resource "vault_database_secret_backend_connection" "unverified" {
  backend           = vault_mount.database.path
  name              = "unverified"
  verify_connection = false
  postgresql {
    connection_url  = "postgresql://{{username}}@127.0.0.1:9/shop?sslmode=verify-full"
    username        = "vault"
    tls_ca          = var.certificate
    tls_certificate = var.certificate
    private_key     = var.private_key
  }
}

resource "vault_database_secret_backend_connection" "mysql" {
  backend           = vault_mount.database.path
  name              = "mysql"
  verify_connection = false
  mysql {
    connection_url = "{{username}}:{{password}}@tcp(127.0.0.1:9)/?tls=true&parseTime=true"
    username       = "vault"
    password       = "unused"
    tls_ca         = var.certificate
  }
}

resource "vault_database_secret_backend_role" "reader" {
  backend               = vault_mount.database.path
  name                  = "reader"
  db_name               = vault_database_secret_backend_connection.shop.name
  creation_statements   = ["CREATE ROLE \"{{name}}\" LOGIN PASSWORD '{{password}}';", "GRANT pg_monitor TO \"{{name}}\";"]
  revocation_statements = var.changed ? [base64encode("DROP ROLE \"{{name}}\";\n")] : []
  default_ttl           = var.changed ? 600 : 300
}

resource "vault_database_secret_backend_static_role" "reports" {
  backend           = vault_mount.database.path
  name              = "reports"
  db_name           = vault_database_secret_backend_connection.shop.name
  username          = "reports"
  rotation_schedule = var.changed ? "CRON_TZ=Europe/Berlin 0 3 * * SAT" : "0 3 * * *"
  rotation_window   = 3600
  credential_type   = "password"
}

resource "vault_ldap_secret_backend" "directory" {
  path                             = "directory"
  url                              = var.ldap_url
  binddn                           = var.ldap_admin
  bindpass                         = var.ldap_password
  userdn                           = var.ldap_people
  upndomain                        = var.changed ? "corp.example" : null
  certificate                      = var.certificate
  password_policy                  = vault_password_policy.letters.name
  credential_type                  = "password"
  skip_static_role_import_rotation = true
  listing_visibility               = "hidden"
}

resource "vault_ldap_secret_backend_dynamic_role" "guest" {
  mount         = vault_ldap_secret_backend.directory.path
  role_name     = "guest"
  creation_ldif = "dn: cn={{.Username}},${var.ldap_people}\nobjectClass: person\nsn: guest\nuserPassword: {{.Password}}\n"
  deletion_ldif = "dn: cn={{.Username}},${var.ldap_people}\nchangetype: delete\n"
  default_ttl   = var.changed ? 600 : 300
}

resource "vault_rabbitmq_secret_backend" "broker" {
  path              = "broker"
  connection_uri    = "http://127.0.0.1:9"
  username          = "vault"
  password          = "unused"
  verify_connection = false
  password_policy   = vault_password_policy.letters.name
}

resource "vault_rabbitmq_secret_backend_role" "reader" {
  backend = vault_rabbitmq_secret_backend.broker.path
  name    = "reader"
  tags    = var.changed ? "monitoring" : ""
  vhost {
    host      = "/"
    configure = ""
    read      = ".*"
    write     = ""
  }
}

resource "vault_kubernetes_secret_backend" "cluster" {
  path                 = "cluster"
  kubernetes_host      = "https://127.0.0.1:9"
  kubernetes_ca_cert   = var.certificate
  service_account_jwt  = "header.claims.signature"
  disable_local_ca_jwt = true
}

resource "vault_kubernetes_secret_backend_role" "viewer" {
  backend                       = vault_kubernetes_secret_backend.cluster.path
  name                          = "viewer"
  allowed_kubernetes_namespaces = ["shop"]
  kubernetes_role_name          = "view"
  kubernetes_role_type          = "ClusterRole"
  token_max_ttl                 = var.changed ? 7200 : 3600
  extra_labels                  = { team = "blue" }
}

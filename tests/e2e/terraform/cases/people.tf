# The methods github and okta. Nobody logs in, and the organization's id is given, so neither provider is called.

resource "vault_github_auth_backend" "staff" {
  organization    = "acme"
  organization_id = 42
  base_url        = "http://127.0.0.1:9/"
  token_ttl       = var.changed ? 600 : 300
  token_policies  = ["staff"]
}

resource "vault_github_team" "platform" {
  backend  = vault_github_auth_backend.staff.id
  team     = "platform-team"
  policies = var.changed ? ["deploy", "logs"] : ["deploy"]
}

resource "vault_github_user" "ada" {
  backend  = vault_github_auth_backend.staff.id
  user     = "ada"
  policies = ["own"]
}

resource "vault_okta_auth_backend" "staff" {
  organization    = "acme"
  base_url        = "okta.invalid"
  token           = "api-token"
  bypass_okta_mfa = var.changed
  token_ttl       = 300

  group {
    group_name = "engineering"
    policies   = var.changed ? ["deploy", "logs"] : ["deploy"]
  }

  user {
    username = "Ada@acme.example"
    groups   = ["engineering"]
  }
}

resource "vault_okta_auth_backend" "guests" {
  path         = "guests"
  organization = "guests"
  base_url     = "okta.invalid"
}

resource "vault_okta_auth_backend_group" "visitors" {
  path       = vault_okta_auth_backend.guests.path
  group_name = "visitors"
  policies   = ["lobby"]
}

resource "vault_okta_auth_backend_user" "bob" {
  path     = vault_okta_auth_backend.guests.path
  username = "bob"
  groups   = var.changed ? ["visitors", "press"] : ["visitors"]
  policies = ["own"]
}

# Auth methods and their roles.

locals {
  alias_metadata = { team = var.changed ? "red" : "blue" }
}

resource "vault_auth_backend" "all" {
  for_each = toset(["approle", "cert", "kubernetes", "userpass"])
  type     = each.key
  local    = each.key == "approle"
  tune {
    default_lease_ttl  = var.changed ? "20m" : "10m"
    max_lease_ttl      = "2h"
    listing_visibility = "unauth"
    token_type         = "default-service"
  }
}

resource "vault_approle_auth_backend_role" "deploy" {
  backend               = vault_auth_backend.all["approle"].path
  role_name             = "deploy"
  bind_secret_id        = !var.changed
  local_secret_ids      = true
  secret_id_bound_cidrs = ["127.0.0.0/8"]
  secret_id_ttl         = var.changed ? 0 : 600
  token_policies        = ["deploy"]
  token_bound_cidrs     = ["127.0.0.1"]
  alias_metadata        = local.alias_metadata
}

resource "vault_cert_auth_backend_role" "web" {
  backend               = vault_auth_backend.all["cert"].path
  name                  = "web"
  certificate           = var.certificate
  allowed_names         = ["*.shop.example"]
  allowed_uri_sans      = var.changed ? ["spiffe://shop/*"] : ["spiffe://shop/web"]
  ocsp_enabled          = true
  ocsp_fail_open        = var.changed
  ocsp_servers_override = ["http://127.0.0.1:9/ocsp"]
  token_ttl             = 300
  alias_metadata        = local.alias_metadata
}

resource "vault_kubernetes_auth_backend_config" "cluster" {
  backend              = vault_auth_backend.all["kubernetes"].path
  kubernetes_host      = "https://127.0.0.1:9"
  disable_local_ca_jwt = true
  kubernetes_ca_cert   = var.changed ? var.certificate : null
}

resource "vault_kubernetes_auth_backend_role" "shop" {
  backend                                  = vault_auth_backend.all["kubernetes"].path
  role_name                                = "shop"
  bound_service_account_names              = ["shop"]
  bound_service_account_namespace_selector = var.changed ? "matchLabels:\n  team: red\n" : "{\"matchLabels\":{\"team\":\"blue\"}}"
  audience                                 = "vault"
  alias_name_source                        = "serviceaccount_name"
  alias_metadata                           = local.alias_metadata
}

resource "vault_jwt_auth_backend" "ci" {
  path                   = "ci"
  local                  = true
  jwt_validation_pubkeys = [trimspace(var.certificate)] # the provider trims it in its state
  jwt_supported_algs     = ["ES256", "RS256"]
  bound_issuer           = var.changed ? "https://ci.example" : "https://old.example"
  namespace_in_state     = var.changed
  oidc_response_mode     = var.changed ? "form_post" : "query"
}

resource "vault_jwt_auth_backend_role" "build" {
  backend              = vault_jwt_auth_backend.ci.path
  role_name            = "build"
  role_type            = "jwt"
  user_claim           = "sub"
  bound_audiences      = ["vault"]
  bound_claims_type    = "glob"
  bound_claims         = { ref = var.changed ? "main,release-*" : "main" }
  claim_mappings       = { project = "project" }
  clock_skew_leeway    = var.changed ? -1 : 30
  verbose_oidc_logging = !var.changed
  alias_metadata       = local.alias_metadata
}

resource "vault_ldap_auth_backend" "people" {
  path              = "people"
  url               = var.ldap_url
  binddn            = var.ldap_admin
  bindpass          = var.ldap_password
  userdn            = var.ldap_people
  userattr          = "uid"
  username_as_alias = var.changed
  max_page_size     = 200
  alias_metadata    = local.alias_metadata
}

resource "vault_ldap_auth_backend_group" "staff" {
  backend   = vault_ldap_auth_backend.people.path
  groupname = "staff"
  policies  = var.changed ? ["staff"] : ["staff", "wiki"]
}

resource "vault_token_auth_backend_role" "job" {
  role_name        = "job"
  allowed_policies = ["deploy"]
  token_period     = var.changed ? 600 : 3600
}

resource "vault_identity_entity" "ann" {
  name     = "ann"
  metadata = local.alias_metadata
  disabled = var.changed
}

resource "vault_identity_entity_alias" "ann" {
  name            = "ann"
  canonical_id    = vault_identity_entity.ann.id
  mount_accessor  = vault_auth_backend.all["userpass"].accessor
  custom_metadata = local.alias_metadata
}

resource "vault_identity_group" "team" {
  name              = "team"
  policies          = ["team"]
  member_entity_ids = var.changed ? [] : [vault_identity_entity.ann.id]
}

resource "vault_identity_group" "staff" {
  name = "staff"
  type = "external"
}

resource "vault_identity_group_alias" "staff" {
  name           = var.changed ? "employees" : "staff"
  canonical_id   = vault_identity_group.staff.id
  mount_accessor = vault_ldap_auth_backend.people.accessor
}

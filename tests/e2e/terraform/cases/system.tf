# Mounts, policies, quotas and stored secrets.

resource "vault_mount" "apps" {
  path                        = "apps"
  type                        = "kv"
  options                     = { version = "2" }
  description                 = var.changed ? "Applications" : ""
  default_lease_ttl_seconds   = var.changed ? 600 : 300
  listing_visibility          = var.changed ? "hidden" : "unauth"
  audit_non_hmac_request_keys = ["owner"]
  passthrough_request_headers = var.changed ? ["X-Trace"] : ["X-Trace", "If-Modified-Since"]
  allowed_response_headers    = ["Last-Modified"]
  allowed_managed_keys        = ["hsm"]
  delegated_auth_accessors    = ["auth_userpass_1"]
  local                       = true
  seal_wrap                   = true
  external_entropy_access     = true
  force_no_cache              = true
}

resource "vault_mount" "flat" {
  path = var.changed ? "moved" : "flat"
  type = "kv"
}

resource "vault_mount" "legacy" {
  path    = "legacy"
  type    = "kv"
  options = { version = var.changed ? "2" : "1" }
}

resource "vault_kv_secret_backend_v2" "apps" {
  mount                = vault_mount.apps.path
  max_versions         = var.changed ? 3 : 7
  delete_version_after = 86400
}

resource "vault_kv_secret_v2" "shop" {
  # ignore: vault_kv_secret_v2.shop.metadata.*
  mount     = vault_kv_secret_backend_v2.apps.mount
  name      = "shop/database"
  data_json = jsonencode({ user = "shop", ports = [5432, 5433], round = var.changed ? 2 : 1 })
  custom_metadata {
    max_versions = 4
    data         = { owner = var.changed ? "red" : "blue" }
  }
}

resource "vault_policy" "shop" {
  name   = "shop"
  policy = <<-EOT
    # Rules of the shop.
    path "apps/data/shop/*" {
      capabilities          = ["read", "${var.changed ? "patch" : "list"}", "subscribe"]
      subscribe_event_types = ["kv*"]
    }
  EOT
}

resource "vault_password_policy" "digits" {
  name           = "digits"
  entropy_source = "platform"
  policy         = <<-EOT
    length = ${var.changed ? 24 : 16}
    rule "charset" { charset = "0123456789" }
  EOT
}

resource "vault_quota_rate_limit" "apps" {
  name           = "apps"
  path           = "${vault_mount.apps.path}/"
  rate           = var.changed ? 5000 : 2500.5
  interval       = 2
  block_interval = var.changed ? 0 : 10
  group_by       = "ip"
}

resource "vault_audit_request_header" "trace" {
  name = "X-Trace"
  hmac = var.changed
}

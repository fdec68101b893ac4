# A root, an intermediate, roles and certificates.

resource "vault_mount" "pki" {
  for_each              = toset(["root", "issuing"])
  path                  = each.key
  type                  = "pki"
  max_lease_ttl_seconds = 315360000
}

resource "vault_pki_secret_backend_root_cert" "root" {
  backend                  = vault_mount.pki["root"].path
  type                     = "internal"
  common_name              = "Shop Root"
  key_type                 = "ec"
  key_bits                 = 384
  ttl                      = "87600h"
  max_path_length          = 2
  not_before_duration      = "5m"
  key_usage                = ["DigitalSignature"]
  permitted_dns_domains    = ["shop.example"]
  excluded_dns_domains     = ["test.shop.example"]
  permitted_ip_ranges      = ["10.0.0.0/8"]
  excluded_email_addresses = ["other.example"]
  permitted_uri_domains    = ["shop.example"]
}

resource "vault_pki_secret_backend_intermediate_cert_request" "issuing" {
  backend               = vault_mount.pki["issuing"].path
  type                  = "internal"
  common_name           = "Shop Issuing"
  key_type              = "ec"
  key_bits              = 256
  key_name              = "first"
  add_basic_constraints = true
  exclude_cn_from_sans  = true
  key_usage             = ["CertSign", "CRLSign"]
  country               = "DE"
  ou                    = "Plattform Köln"
}

resource "vault_pki_secret_backend_root_sign_intermediate" "issuing" {
  backend              = vault_pki_secret_backend_root_cert.root.backend
  csr                  = vault_pki_secret_backend_intermediate_cert_request.issuing.csr
  common_name          = "Shop Issuing"
  ttl                  = "8760h"
  use_csr_values       = true
  exclude_cn_from_sans = true
  skid                 = "01:02:03:04"
}

resource "vault_pki_secret_backend_intermediate_set_signed" "issuing" {
  backend     = vault_mount.pki["issuing"].path
  certificate = vault_pki_secret_backend_root_sign_intermediate.issuing.certificate
}

resource "vault_pki_secret_backend_issuer" "root" {
  backend                 = vault_mount.pki["root"].path
  issuer_ref              = vault_pki_secret_backend_root_cert.root.issuer_id
  issuer_name             = "root"
  usage                   = "crl-signing,issuing-certificates,read-only"
  leaf_not_after_behavior = var.changed ? "truncate" : "err"
}

resource "vault_pki_secret_backend_role" "web" {
  backend          = vault_pki_secret_backend_intermediate_set_signed.issuing.backend
  name             = "web"
  allowed_domains  = ["shop.example"]
  allow_subdomains = true
  allowed_uri_sans = ["spiffe://shop.example/*"]
  key_type         = "ec"
  key_bits         = 256
  client_flag      = var.changed
  max_ttl          = var.changed ? 86400 : 172800
}

resource "vault_pki_secret_backend_role" "rsa" {
  backend        = vault_pki_secret_backend_intermediate_set_signed.issuing.backend
  name           = "rsa"
  allow_any_name = true
  signature_bits = var.changed ? 384 : null
}

resource "vault_pki_secret_backend_cert" "www" {
  backend              = vault_pki_secret_backend_role.web.backend
  name                 = vault_pki_secret_backend_role.web.name
  common_name          = var.changed ? "api.shop.example" : "www.shop.example"
  ip_sans              = ["10.1.2.3"]
  uri_sans             = ["spiffe://shop.example/web"]
  issuer_ref           = "default"
  exclude_cn_from_sans = true
  ttl                  = "1h"
  revoke               = true
}

resource "vault_pki_secret_backend_config_cluster" "issuing" {
  backend = vault_mount.pki["issuing"].path
  path    = "https://vault.shop.example/v1/issuing"
}

resource "vault_pki_secret_backend_config_acme" "issuing" {
  backend                       = vault_pki_secret_backend_config_cluster.issuing.backend
  enabled                       = true
  eab_policy                    = "always-required"
  challenge_permitted_ip_ranges = ["10.0.0.0/8"]
  challenge_excluded_ip_ranges  = var.changed ? ["10.9.0.0/16", "10.8.0.1"] : ["10.9.0.0/16"]
}

resource "vault_pki_secret_backend_crl_config" "issuing" {
  backend         = vault_mount.pki["issuing"].path
  expiry          = var.changed ? "48h" : "72h"
  auto_rebuild    = true
  enable_delta    = var.changed
  max_crl_entries = var.changed ? -1 : 5000
}

resource "vault_pki_secret_backend_config_auto_tidy" "issuing" {
  backend                        = vault_mount.pki["issuing"].path
  enabled                        = true
  tidy_cert_store                = true
  tidy_acme                      = var.changed
  interval_duration              = "6h"
  min_startup_backoff_duration   = "1m"
  max_startup_backoff_duration   = "2m"
  revocation_queue_safety_buffer = "24h"
}

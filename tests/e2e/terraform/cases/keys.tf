# Transit keys and SSH authorities.

resource "vault_mount" "transit" {
  path = "transit"
  type = "transit"
}

resource "vault_transit_secret_cache_config" "transit" {
  backend = vault_mount.transit.path
  size    = var.changed ? 200 : 100
}

resource "vault_transit_secret_backend_key" "all" {
  for_each           = toset(["aes256-gcm96", "chacha20-poly1305", "ed25519", "ecdsa-p384", "rsa-2048"])
  backend            = vault_mount.transit.path
  name               = each.key
  type               = each.key
  deletion_allowed   = true
  exportable         = var.changed
  auto_rotate_period = var.changed ? 86400 : 0
}

resource "vault_transit_secret_backend_key" "derived" {
  backend               = vault_mount.transit.path
  name                  = "derived"
  derived               = true
  convergent_encryption = true
  deletion_allowed      = true
}

data "vault_transit_encrypt" "card" {
  # ignore: data.vault_transit_*.id
  backend   = vault_mount.transit.path
  key       = vault_transit_secret_backend_key.all["aes256-gcm96"].name
  plaintext = "4111 1111"
}

data "vault_transit_decrypt" "card" {
  backend    = vault_mount.transit.path
  key        = data.vault_transit_encrypt.card.key
  ciphertext = data.vault_transit_encrypt.card.ciphertext
}

resource "vault_mount" "ssh" {
  for_each = toset(["generated", "imported"])
  path     = each.key
  type     = "ssh"
}

resource "vault_ssh_secret_backend_ca" "generated" {
  backend              = vault_mount.ssh["generated"].path
  generate_signing_key = true
  key_type             = "ec"
  key_bits             = 384
}

resource "vault_ssh_secret_backend_ca" "imported" {
  backend     = vault_mount.ssh["imported"].path
  private_key = var.private_key
  public_key  = "${var.ssh_public_key} admin@shop.example"
}

resource "vault_ssh_secret_backend_role" "hosts" {
  backend                  = vault_mount.ssh["generated"].path
  name                     = "hosts"
  key_type                 = "ca"
  allow_host_certificates  = true
  allowed_domains          = "shop.example,{{identity.entity.name}}.example"
  allowed_domains_template = true
  allow_bare_domains       = var.changed
  allow_subdomains         = true
  allow_empty_principals   = var.changed
}

resource "vault_ssh_secret_backend_role" "people" {
  backend                     = vault_mount.ssh["generated"].path
  name                        = "people"
  key_type                    = "ca"
  allow_user_certificates     = true
  allowed_users               = "*"
  default_user                = "{{identity.entity.name}}"
  default_user_template       = true
  default_extensions          = { permit-pty = "" }
  default_extensions_template = var.changed
  allowed_user_key_config {
    type    = "rsa"
    lengths = var.changed ? [4096] : [3072, 4096]
  }
}

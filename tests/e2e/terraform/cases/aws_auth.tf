# The aws auth method. No role resolves unique ids, so nothing calls AWS.
# ignore: *.role_id

resource "vault_auth_backend" "aws" {
  type = "aws"
}

resource "vault_aws_auth_backend_client" "client" {
  backend                    = vault_auth_backend.aws.path
  access_key                 = "AKIAEXAMPLE"
  secret_key                 = "secret"
  ec2_endpoint               = "http://127.0.0.1:1"
  iam_endpoint               = "http://127.0.0.1:1"
  sts_endpoint               = "http://127.0.0.1:1"
  sts_region                 = "eu-west-1"
  iam_server_id_header_value = var.changed ? "new.example.com" : "vault.example.com"
}

resource "vault_aws_auth_backend_config_identity" "aliases" {
  backend      = vault_auth_backend.aws.path
  iam_alias    = var.changed ? "full_arn" : "unique_id"
  iam_metadata = ["account_id", "canonical_arn"]
}

resource "vault_aws_auth_backend_sts_role" "other" {
  backend     = vault_auth_backend.aws.path
  account_id  = "210987654321"
  sts_role    = "arn:aws:iam::210987654321:role/conclave"
  external_id = var.changed ? "second" : "first"
}

resource "vault_aws_auth_backend_role" "web" {
  backend                  = vault_aws_auth_backend_client.client.backend
  role                     = "web"
  auth_type                = "iam"
  bound_iam_principal_arns = ["arn:aws:iam::123456789012:role/${var.changed ? "jobs/*" : "web"}"]
  resolve_aws_unique_ids   = false
  token_policies           = ["web"]
  token_ttl                = var.changed ? 600 : 3600
}

# The aws engine, with moto. The data source for credentials is missing: it checks them at the real AWS.

resource "vault_aws_secret_backend" "cloud" {
  path                      = "cloud"
  access_key                = var.aws_access_key
  secret_key                = var.aws_secret_key
  region                    = "us-east-1"
  iam_endpoint              = var.aws_url
  sts_endpoint              = var.aws_url
  sts_region                = "us-east-1"
  sts_fallback_endpoints    = [var.aws_url]
  sts_fallback_regions      = [var.changed ? "us-west-1" : "us-west-2"]
  default_lease_ttl_seconds = var.changed ? 1800 : 900
}

resource "vault_aws_secret_backend_role" "user" {
  backend                  = vault_aws_secret_backend.cloud.path
  name                     = "user"
  credential_type          = "iam_user"
  policy_arns              = ["arn:aws:iam::aws:policy/ReadOnlyAccess"]
  iam_groups               = var.changed ? [] : ["auditors"]
  iam_tags                 = { team = var.changed ? "shop" : "web" }
  user_path                = "/apps/"
  permissions_boundary_arn = "arn:aws:iam::123456789012:policy/boundary"
  policy_document = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = var.changed ? "s3:*" : "s3:GetObject", Resource = "*" }]
  })
}

resource "vault_aws_secret_backend_role" "deploy" {
  backend         = vault_aws_secret_backend.cloud.path
  name            = "deploy"
  credential_type = "assumed_role"
  role_arns       = ["arn:aws:iam::123456789012:role/deploy"]
  external_id     = "tenant-7"
  session_tags    = { team = "web" }
  default_sts_ttl = var.changed ? 1800 : 900
  max_sts_ttl     = 3600
}

resource "vault_aws_secret_backend_static_role" "reports" {
  backend         = vault_aws_secret_backend.cloud.path
  name            = "reports"
  username        = "reports"
  rotation_period = var.changed ? 7200 : 3600
}

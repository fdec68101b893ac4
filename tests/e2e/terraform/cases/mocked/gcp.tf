# Applied to Conclave only. The provider has no argument for the engine's endpoints, so the test has mounted `gcp` with those of
# its mock. The other mounts call nothing.

resource "vault_gcp_auth_backend" "login" {
  credentials  = var.credentials
  iam_alias    = var.changed ? "unique_id" : "role_id"
  gce_metadata = var.changed ? ["zone"] : ["instance_id", "role"]
  custom_endpoint {
    api     = "${var.google}/api"
    iam     = "${var.google}/iam"
    crm     = "${var.google}/crm"
    compute = "${var.google}/compute"
  }
}

resource "vault_gcp_auth_backend_role" "jobs" {
  backend                = vault_gcp_auth_backend.login.path
  role                   = "jobs"
  type                   = "iam"
  bound_service_accounts = [var.email]
  max_jwt_exp            = var.changed ? 600 : 300
  token_policies         = ["jobs"]
}

resource "vault_gcp_auth_backend_role" "web" {
  backend               = vault_gcp_auth_backend.login.path
  role                  = "web"
  type                  = "gce"
  bound_projects        = ["shop"]
  bound_zones           = ["europe-west1-b"]
  bound_instance_groups = ["pool"]
  bound_labels          = var.changed ? ["tier:web", "env:live"] : ["tier:web"]
  add_group_aliases     = true
}

resource "vault_gcp_secret_backend" "other" {
  path        = "other"
  credentials = var.credentials
  ttl         = var.changed ? 600 : 300
  max_ttl     = 3600
}

resource "vault_gcp_secret_roleset" "reports" {
  backend      = "gcp"
  roleset      = "reports"
  project      = "shop"
  secret_type  = "access_token"
  token_scopes = ["https://www.googleapis.com/auth/cloud-platform"]
  binding {
    resource = "//cloudresourcemanager.googleapis.com/projects/shop"
    roles    = var.changed ? ["roles/viewer", "roles/browser"] : ["roles/viewer"]
  }
}

resource "vault_gcp_secret_static_account" "backup" {
  backend               = "gcp"
  static_account        = "backup"
  secret_type           = "service_account_key"
  service_account_email = var.email
  binding {
    resource = "projects/shop"
    roles    = var.changed ? ["roles/editor"] : ["roles/viewer"]
  }
}

resource "vault_gcp_secret_impersonated_account" "backup" {
  backend               = "gcp"
  impersonated_account  = "backup"
  service_account_email = var.email
  token_scopes          = ["email"]
  ttl                   = var.changed ? 600 : 300
}

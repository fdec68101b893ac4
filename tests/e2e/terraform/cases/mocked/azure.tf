# Applied to Conclave only. The provider has no arguments for Azure's addresses, so the test has mounted and configured both
# mounts with those of its mock.

resource "vault_azure_auth_backend_config" "login" {
  backend       = "azure"
  tenant_id     = var.tenant_id
  client_id     = var.client_id
  client_secret = var.client_secret
  resource      = var.changed ? "api://conclave" : "https://management.azure.com/"
  max_retries   = 5
  retry_delay   = var.changed ? 2 : 1
}

resource "vault_azure_auth_backend_role" "web" {
  backend                     = vault_azure_auth_backend_config.login.backend
  role                        = "web"
  bound_service_principal_ids = [var.client_id]
  bound_subscription_ids      = [var.subscription_id]
  bound_resource_groups       = ["shop"]
  bound_locations             = var.changed ? ["westeurope", "eastus"] : ["westeurope"]
  bound_scale_sets            = ["pool"]
  token_policies              = ["web"]
  token_ttl                   = 600
}

resource "vault_azure_secret_backend" "other" {
  path            = "other"
  subscription_id = var.subscription_id
  tenant_id       = var.tenant_id
  client_id       = var.client_id
  client_secret   = var.client_secret
  environment     = var.changed ? "AzureUSGovernmentCloud" : "AzurePublicCloud"
}

resource "vault_azure_secret_backend_role" "reports" {
  backend            = "azure"
  role               = "reports"
  ttl                = var.changed ? 600 : 300
  max_ttl            = 3600
  explicit_max_ttl   = 7200
  permanently_delete = true
  sign_in_audience   = "AzureADMyOrg"
  tags               = ["team:shop"]

  azure_roles {
    role_name = var.changed ? "Owner" : "Reader"
    scope     = "/subscriptions/${var.subscription_id}"
  }

  azure_groups {
    group_name = "Ops' team"
  }
}

resource "vault_azure_secret_backend_role" "existing" {
  backend               = "azure"
  role                  = "existing"
  application_object_id = var.object_id
  ttl                   = 300
}

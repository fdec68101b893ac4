"""Terraform with its Vault provider, against Vault and Conclave: `make suite NAME=terraform`."""

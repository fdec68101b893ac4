"""Engines and auth methods of clouds and other providers, beside the real Vault. `make suite NAME=providers` runs these."""

"""An HTTP client for Vault's API. Start with `connection.py`."""

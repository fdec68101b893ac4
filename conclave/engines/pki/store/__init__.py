"""The stored issuers, keys, certificates and CRLs of a mount. Start with `catalog.py`."""

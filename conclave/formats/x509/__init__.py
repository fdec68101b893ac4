"""Certificates and signing requests, also those that are not strict DER. Start with `reader.py`."""

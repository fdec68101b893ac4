"""Outgoing connections: allowed addresses, proxies, HTTP responses, and libpq's strings. Start with `address_rules.py`."""

"""Outgoing connections: allowed addresses, proxies, HTTP responses, and libpq's connection strings. Start with `address_rules.py`."""

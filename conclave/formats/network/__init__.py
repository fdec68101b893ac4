"""Outgoing connections: allowed addresses, proxies, and libpq's strings. Start with `address_rules.py`."""

"""Outgoing connections: allowed addresses, proxies, and PostgreSQL's connection strings. Start with `address_rules.py`."""

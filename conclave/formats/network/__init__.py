"""Rules for outgoing connections: which addresses are allowed, and which use a proxy. Start with `address_rules.py`."""

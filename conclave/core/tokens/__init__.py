"""Tokens: their records, roles, TTLs and cubbyholes. `methods/tokens.py` has their API. Start with `store.py`."""

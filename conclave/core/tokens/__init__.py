"""Tokens: their records, roles, TTLs and cubbyholes. `methods/tokens/` has their API. Start with `store.py`."""

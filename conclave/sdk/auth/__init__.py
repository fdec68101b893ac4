"""For auth methods: the `token_…` fields, roles, patterns of bound claims, and the health of providers.

Start with `token_fields.py`.
"""

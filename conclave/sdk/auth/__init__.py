"""For auth methods: the `token_…` fields, roles, patterns of bound claims, and the health of providers."""

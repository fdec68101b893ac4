"""The `identity/` mount: entities, aliases and groups; login MFA (`mfa_methods.py`); identity tokens and OIDC (`oidc/`).

Start with `entities.py`; `records.py` has the rules that entities and groups share. `conclave.core.identity` stores both and
applies their policies.

Source: Vault's API pages "Identity: entity", "entity alias", "group", "group alias" and "lookup"; JSON measured on a real
server.
"""

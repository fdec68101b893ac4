"""The ldap engine: accounts in OpenLDAP, Active Directory or IBM RACF.

`static_roles.py`, `dynamic_roles.py` and `library.py` have the operations. Start with `accounts.py` for password rotation,
which static roles and libraries share.

Source: Vault's page "LDAP secrets engine (API)"; RFC 2849 (LDIF).
"""

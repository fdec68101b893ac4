"""Clients of external systems (HTTP, LDAP, Kubernetes, AWS), their pool, and the names of accounts there.

Start with `http_client.py`.
"""

"""Clients of external systems (HTTP, LDAP, Kubernetes), their pool, and the names of accounts there.

Start with `http_client.py`.
"""

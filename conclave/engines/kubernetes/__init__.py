"""The kubernetes engine: leased tokens of service accounts. Start with `engine.py`; `cluster.py` calls the API server.

A role names an existing account, or generates one for each lease. A generated account is bound to a role of the
cluster, or to one generated from rules. It is deleted with its lease, which invalidates its token at once. The token of
an existing account cannot be revoked; it only expires.

Source: Vault's page "Kubernetes secrets engine (API)"; the API reference of Kubernetes 1.24 and later.
"""

"""The work of the `pki` commands: `health.py` runs the health checks, and `issuers.py` compares and creates issuers.

It needs `cryptography`, so it is imported only when one of these commands runs.
"""

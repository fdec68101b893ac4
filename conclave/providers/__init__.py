"""Clients of vendors' APIs, which a built-in engine shares with an auth method or another engine.

The package is private: plugins use `conclave.sdk`. Start with `aws/client.py`.
"""

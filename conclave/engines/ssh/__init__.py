"""The ssh engine: short-lived certificates for users and hosts, and one-time passwords (`passwords.py`).

Start with `signing.py`. There, `rules.py` applies the role, and `certificates.py` encodes and signs the result.

Source: the page "SSH secrets engine (API)" of OpenBao; messages and JSON measured on a real server.
"""

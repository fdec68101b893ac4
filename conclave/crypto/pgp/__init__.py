"""OpenPGP (RFC 9580), to encrypt key shares and root tokens for their holders.

Start with `encryption.py`. It runs `child.py`, the only user of the library, as a process; `policy.toml` has the algorithms.
"""

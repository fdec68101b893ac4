"""The aws engine: IAM users with leases, sessions of STS, and rotated keys of existing users.

`config.py`, `roles.py` and `static_roles.py` have the operations on their records; credentials are issued in `engine.py`.
Start with `users.py`, which keeps the promise that no user exists without a lease.

Source: Vault's page "AWS secrets engine (API)"; the API references of IAM and STS.
"""

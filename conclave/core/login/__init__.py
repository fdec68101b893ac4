"""From an auth method's `Login` to a token: MFA, lockout, issuance and renewal. Start with `issue.py`."""

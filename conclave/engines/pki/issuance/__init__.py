"""From a request and a role to a checked certificate. Start with `leaves.py`; `rules.py` has the role's checks."""

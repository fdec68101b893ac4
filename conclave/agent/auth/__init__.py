"""Auto-auth: logs in, keeps the token valid, and writes it to sinks. Start with `auto_auth.py`."""

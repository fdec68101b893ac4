"""The totp engine. Start with `engine.py`."""

"""The token auth method. Start with `method.py`."""

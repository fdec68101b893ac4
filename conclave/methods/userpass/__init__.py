"""The userpass auth method. Start with `method.py`."""

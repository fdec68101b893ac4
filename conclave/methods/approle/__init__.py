"""The approle auth method. Start with `method.py`."""

"""Signing in and out. Start with `methods.py`."""

"""The cubbyhole engine. Start with `engine.py`."""

"""The consul engine. Start with `engine.py`."""

"""The nomad engine. Start with `engine.py`."""

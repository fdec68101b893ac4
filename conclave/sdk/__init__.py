"""All that an engine or auth method imports. Start with `engine.py`."""

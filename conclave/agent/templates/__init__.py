"""Templates: fetches their inputs, renders them, and runs their commands. Start with `runner.py`."""

"""A worker process: serves reads and prepares writes. Start with `process.py`, then `serving.py`."""

"""Threads for computations that are too long for the event loop, shared fairly among clients. Start with `pool.py`."""

"""Snapshots of the state: as a stream for followers, and as a file for operators. Start with `stream.py`."""

"""Snapshots of the whole state: saving, restoring and the schedule. Start with `snapshots.py`."""

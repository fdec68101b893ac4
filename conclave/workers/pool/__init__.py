"""The main process's side: starts workers, feeds them entries, and commits their writes. Start with `supervisor.py`."""

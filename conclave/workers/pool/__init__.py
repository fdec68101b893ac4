"""The main process's side: starts workers, feeds them entries, and passes on their writes. Start with `supervisor.py`."""

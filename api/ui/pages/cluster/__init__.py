"""The cluster page. Start with `overview.py`: it reads a `status.py`, and shows its `problems.py` and its `picture.py`."""

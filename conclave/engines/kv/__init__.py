"""The key/value engine. Start with `v1.py` (one value for each path) or `v2.py` (versions, stored by `records.py`)."""

"""The temporary node of `conclave backup drill`. `node.py` restores and opens a backup, and `contents.py` counts its data."""

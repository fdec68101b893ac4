"""The applied state: LMDB, the overlay of changes that are not flushed yet, and transactions. Start with `overlay.py`."""

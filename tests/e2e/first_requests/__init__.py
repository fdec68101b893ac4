"""A node that has just been unsealed imports nothing for the typical requests of a mount. `cases.py` has those requests."""

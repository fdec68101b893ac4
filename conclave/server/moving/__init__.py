"""`operator migrate`: copies a stopped cluster's state to an empty storage, without its keys. Start with `procedure.py`."""

"""Which credentials of a leaver are still good. Start with `mounts.py`; `values.py` compares the values of secrets."""

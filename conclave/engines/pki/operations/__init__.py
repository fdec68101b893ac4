"""The paths of the pki engine, one file for each topic. Start with `issuing.py`."""

"""The commands, one file per group. Only `cli/registry.py` refers to them."""

"""Chaos runs on an external store: `make chaos STORE=postgresql` or `STORE=etcd`. Start with `run.py`."""

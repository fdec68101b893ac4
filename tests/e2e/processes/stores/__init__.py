"""Chaos runs on an external store: `make fault NAME=chaos STORE=postgresql` or `STORE=etcd`. Start with `run.py`."""

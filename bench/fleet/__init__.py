"""`python -m bench.fleet`: many applications, with TLS and an audit device. Start with `workloads.py`."""

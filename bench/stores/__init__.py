"""`python -m bench.stores`: Conclave on PostgreSQL and etcd. Start with `__main__.py`."""

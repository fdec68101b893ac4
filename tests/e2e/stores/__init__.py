"""Nodes on real PostgreSQL and etcd servers; `make test-stores` runs the `check_*.py` files."""

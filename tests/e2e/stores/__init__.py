"""Nodes on real PostgreSQL and etcd servers: the suite `stores`."""

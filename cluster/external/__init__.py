"""Consensus through an external store: PostgreSQL or etcd orders and keeps the writes, and each node is a cache.

The store holds one *head*, a log of batches, and a checkpoint of the state (`records.py`). Every write is a
compare-and-swap of the head, which fences a deposed leader. Start with `replica.py`; `stores/` has the drivers.
See docs/internals/external-stores.md.
"""

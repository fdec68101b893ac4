"""Consensus: the pure Raft core, the node that drives it, transport, membership and joining.

This package does not interpret log entries, encrypt values or speak HTTP. Start with `replica.py`, the
interface for other packages; `node/` implements it with Raft, and `external/` on PostgreSQL or etcd.
"""

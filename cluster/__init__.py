"""Consensus: the pure Raft core, the node that drives it, transport, membership and joining.

This package does not interpret log entries, encrypt values or speak HTTP. Other packages import only `replica` (the
interface), `features` and `errors`.
"""

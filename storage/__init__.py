"""Storage: the durable log and state of a node, encrypted. It knows nothing of Raft, HTTP or engines.

A write is encrypted by `barrier/`, appended to the log in `wal/`, and applied to `state/`; `snapshot/` copies a whole state.
`archive/` keeps snapshots and write sets outside the cluster.
Start with `state/overlay.py`. `docs/internals/storage.md` has every layout.
"""

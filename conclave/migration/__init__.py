"""The operator's side of a move from Vault or OpenBao.

For the import of a Raft snapshot, start with `snapshot.py`, which opens it; `transfer.py` sends its records. `kv/` moves
secrets through the API, also for `kv copy` and the pages, and `live/` all else that the API returns.
"""

"""The operator's side of a move from Vault or OpenBao. Start with `snapshot.py`, which opens a Raft snapshot."""

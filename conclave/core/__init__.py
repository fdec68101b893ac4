"""The vault: request pipeline, mounts, tokens, policies, leases. It uses no sockets, LMDB calls or Raft messages."""

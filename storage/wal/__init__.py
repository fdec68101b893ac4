"""The write-ahead log, which holds Raft's entries. `store.py` is the interface, `file_log.py` the file."""

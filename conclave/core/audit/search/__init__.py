"""Searches audit logs, also Vault's and OpenBao's, without an index.

Start with `query.py`. `scanner.py` reads files, `parsing.py` their records, and `periods.py` finds what they lack.
`spellings.py` says which requests a question means. `process.py` is the child process in which a node searches its devices.
"""

"""`operator diagnose`: checks whether a node can start with a configuration, without starting it.

The checks use the server's own code for files, addresses and seals. They only read the node's data, so it may be running.
Start with `checks.py`, which lists them.
"""

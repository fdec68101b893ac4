"""The server program: reads the configuration, and runs a node as a process.

`startup.py` is the entry point and `main.py` runs a node until it is stopped.
`assembly.py` adds its storage, listeners and workers.
"""

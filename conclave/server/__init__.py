"""The server program: reads the configuration, assembles a node, and runs it as a process.

`startup.py` is the entry point and `main.py` runs a node until it is stopped; `assembly.py` connects the node's parts.
"""

"""The server program: reads the configuration, assembles a node, and runs it as a process.

`startup.py` is the entry point and `main.py` the process; `assembly.py` connects the parts.
"""

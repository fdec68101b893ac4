"""The server's configuration: its keys, and how files and environment variables are read.

Start with `schema.py`, which has every key, then `reader.py`.
"""

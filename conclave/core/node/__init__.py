"""The core of one node: accepts requests, and serves them here or forwards them to the leader.

Start with `dispatch.py`. A write goes on to `writes.py`, and then to `execution.py` or `forwarding.py`; a read goes to
`reads.py`. `vault.py` creates these parts, and keeps the node's level.
"""

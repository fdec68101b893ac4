"""The core of one node: accepts requests, and serves them here or forwards them to the leader.

Start with `vault.py`. `execution.py` runs writes on the leader; `forwarding.py` sends them there.
"""

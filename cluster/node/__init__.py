"""One node's part in the cluster: connects replication, membership and transport, and implements `replica.py`.

Start with `node.py`; `components.py` creates the parts.
"""

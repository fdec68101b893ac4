"""Messages between nodes: frames over mutual TLS, RPCs, and the cluster's own certificates.

Start with `frames.py`, then `tls.py`.
"""

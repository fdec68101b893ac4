"""Self-initialisation: a new node with `initialize` blocks bootstraps a cluster, and sends it the requests of these blocks.

Start with `procedure.py`. Source: OpenBao's pages "Self-initialization" and "Profile system".
"""

"""Writes the cluster's archives: bases, and the segments between them. `storage/archive/` has their format.

Start at `writer.py`. A node without an archive imports only `service.py`.
"""

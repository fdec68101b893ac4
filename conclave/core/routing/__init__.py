"""Namespaces and mounts, and the router that finds the mount of a path. Start with `router.py`."""

"""Upgrades: a cluster that a release left behind goes on with this version, node by node and under load.

Each storage format has a packed file, `format-N.tar.xz`, with the program of the release that wrote it, the data
directories of three nodes, a snapshot, and questions with the responses that the release gave. `python -m
tests.e2e.upgrade.pack COMMIT N` makes one; `docs/internals/releases.md` names the commits.
"""

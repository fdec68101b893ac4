"""Upgrades: the data of every release opens, and a cluster of the last release is upgraded node by node.

`packs/` has the data that each release wrote, and the program of the last one. `released.py` describes a pack, and
`pack.py` makes one.
"""

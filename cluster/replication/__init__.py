"""The shell around the pure Raft core: appends, syncs, sends and applies entries, and transfers snapshots.

Start with `driver.py`.
"""

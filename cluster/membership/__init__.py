"""Who belongs to the cluster: stored members, joining, autopilot, certificate renewal and recovery of a lost quorum.

Start with `records.py`, then `roster.py`.
"""

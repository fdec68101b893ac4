"""Leases: their records, their revocation, and the jobs that remove accounts from external systems.

Start with `store.py`, then `revocation.py`.
"""

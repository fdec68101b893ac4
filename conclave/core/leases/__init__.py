"""Leases: their records, their revocation, and the jobs that remove accounts from external systems.

Start with `store.py`. `revocation.py` expires and revokes leases; `secret_leases.py` schedules the engine's part.
"""

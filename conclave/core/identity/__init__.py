"""Entities, groups and their aliases, and the records of MFA. `engines/identity` has their API.

Start with `entities.py`.
"""

"""The audit log: devices, records, and the hashing of secrets in them.

Start with `broker.py`. `records.py` formats and hashes a record.
"""

"""The records of all engines, auth methods and `sys/`, by the declaration that writes them.

A new field needs an entry here only if no guess from its type is valid. `rejected`, `unread` and `shown` are for
what Vault does likewise, and for fields that only steer the write.
"""

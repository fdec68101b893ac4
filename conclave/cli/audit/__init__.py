"""Reads audit logs from files, for `audit search` and `audit verify`."""

"""The search of a cluster's audit logs. `operations.py` has the route, and `members.py` asks each member."""

from typing import Final

SEARCH_PREFIX: Final = b"\xc1audit-search\x01"
"""Starts a member's message. It is not MessagePack, so older members reject it."""

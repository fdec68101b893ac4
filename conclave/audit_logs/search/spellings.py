"""How people spell a path and an operation, and which requests they mean by that. Pure.

A person who asks who has deleted a secret also means an `update` of its `destroy/` path. The search of audit logs uses these
tables, and so do the questions about who can access a path (`system/access/objects/routes.py`).
"""

import re
from typing import Final

LOOKUP: Final = "sys/internal/ui/mounts/"
"""Clients look up the mount of a kv path here before they use the path. If that is refused, they stop, so the look-up is
the only record of their attempt."""
MEANT: Final = {"update": ("update", "patch", "create", "recover"), "list": ("list", "scan")}
"""For an operation that a person asks about: all operations that the question includes."""
KV_ROUTES: Final = {
    "read": (("data", "read"),),
    "update": (
        *((section, operation) for section in ("data", "metadata") for operation in ("update", "patch", "create")),
        ("rotate", "update"),
        ("undelete", "update"),
    ),
    "delete": (("data", "delete"), ("delete", "update"), ("destroy", "update"), ("metadata", "delete")),
    "list": tuple((section, operation) for section in ("metadata", "detailed-metadata") for operation in MEANT["list"]),
}
"""The requests that read, change, delete and list a versioned secret. Each is a pair of a *section*, the segment between
the mount and the secret's name, and an operation."""
_OPERATIONS: Final = ("read", "list", "scan", "create", "update", "patch", "delete", "recover")
_OTHER_NAMES: Final = {"get": "read", "put": "update", "post": "update", "write": "update"}


def path_of(typed: str) -> str:
    """Return a path as logs have it: "/v1/kv//app" becomes "kv/app". The listener also redirects repeated slashes to one."""
    return re.sub("//+", "/", typed.strip()).removeprefix("/").removeprefix("v1/")


def operation_of(typed: str) -> str:
    """Return the name that policies and logs have for an operation; raises `ValueError`."""
    cleaned = typed.strip().lower()
    if (name := _OTHER_NAMES.get(cleaned, cleaned)) not in _OPERATIONS:
        raise ValueError(f"unknown operation {typed!r}; there are {', '.join(_OPERATIONS)}")
    return name


def counts_as(operation: str, kv_section: str = "") -> set[str]:
    """Return the operations that a request counts as: "update" and "delete" for an update in the section "destroy"."""
    by_meaning = (asked for asked, meant in MEANT.items() if operation in meant)
    by_kv_route = (asked for asked, routes in KV_ROUTES.items() if (kv_section, operation) in routes)
    return {operation, *by_meaning, *by_kv_route}

"""The changes in a policy's dry run, as the command line and the web interface show them. Pure.

A dry run tells what a new text of a policy would change for each *holder* of that policy, such as a user, a group or a token
(`system/access/changes.py`). Each row has one holder and one *change*: the capabilities that the holder `gains` and `loses`
at a `path`, `except` at some narrower paths. Many holders have the same change, so their rows are merged.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

NAMES_MAX: Final = 20
"""The most holders that a merged row names. JSON and CSV have all holders."""
_CHANGE: Final = ("path", "gains", "loses", "except")


def by_change(rows: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Merge the rows that differ only in their holders. `who` names the first holders, and `count` counts all."""
    alike: dict[str, list[Mapping[str, Any]]] = {}
    for row in sorted(rows, key=lambda each: each["path"]):
        key = repr([row[field] for field in _CHANGE])  # Lists cannot be keys.
        alike.setdefault(key, []).append(row)
    merged = []
    for group in alike.values():
        change = {field: group[0][field] for field in _CHANGE}
        who = [_holder(row) for row in group[:NAMES_MAX]]
        merged.append(change | {"who": who, "count": len(group)})
    return merged


def _holder(row: Mapping[str, Any]) -> str:
    """Return a holder's label, such as "userpass/kate", "Kate Smith (userpass/kate)" or "admins (group)"."""
    name = row["name"]
    login = str(row["login"])
    return login if login.endswith(f"/{name}") else f"{name} ({login or row['kind']})"

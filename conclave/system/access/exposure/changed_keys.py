"""Which keys of a kv secret have changed since somebody saw it. Pure.

When a person leaves, the secrets that they have read must be replaced (`mounts.py`). But only a secret's owner knows which
of its values are confidential, and whether an old password lives on in a URL or a copy. So this module only describes a
change, and never decides that a secret is replaced.

In both functions, `data` is the secret's current data. The result is `UNCHANGED`, or a text such as
"changed keys: password; unchanged keys: user". A new key counts as changed.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from conclave.audit_logs.search.fingerprints import fingerprints
from conclave.audit_logs.search.query import Row

UNCHANGED: Final = "unchanged"


def since_versions(seen: Sequence[Mapping[str, Any]], data: Mapping[str, Any]) -> str:
    """Compare `data` with that of the versions that the person saw. A key is unchanged if any of them has its value."""
    kept: set[str] = set()
    removed: set[str] = set()
    for version in seen:
        for key, value in version.items():
            if key not in data:
                removed.add(key)
            elif value == data[key]:
                kept.add(key)
    return _described(kept, changed=data.keys() - kept, removed=removed)


def since_records(uses: Sequence[Row], data: Mapping[str, Any], spellings: Callable[[str], set[str]]) -> str:
    """Compare `data` with the audit records of the person's requests, for a secret whose earlier data is not available.

    A `Row` has only short digests of a record's keys and values (`audit_logs/search/fingerprints.py`), so a removed key
    cannot be named.

    Args:
        spellings: returns each form that a value may have in the log: in clear, or hashed by one of the audit devices.
    """
    known = {each for row in uses for each in row.fingerprints}

    def was_seen(text: str) -> bool:
        return not known.isdisjoint(fingerprints([*spellings(text)]))

    # A value may be a list or an object. It is unchanged only if the person saw every value within it.
    kept = {key for key, value in data.items() if all(was_seen(leaf) for leaf in _leaves(value))}
    return _described(kept, changed=data.keys() - kept, removed=())


def _described(kept: Collection[str], changed: Collection[str], removed: Collection[str]) -> str:
    if not (changed or removed):
        return UNCHANGED
    groups = {"changed": changed, "removed": removed, "unchanged": kept}
    return "; ".join(f"{name} keys: {', '.join(sorted(keys))}" for name, keys in groups.items() if keys)


def _leaves(data: object) -> Iterator[str]:
    waiting = [data]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict):
            waiting += value.values()
        elif isinstance(value, list):
            waiting += value
        elif value is not None:
            yield str(value)

"""Helpers for the settings of imported objects, such as roles, as JSON values. Pure.

An import copies them from a *source* server to a *target*, which raises three problems:

* The servers may show one setting in different forms. `is_same` compares the meanings.
* An error message may quote a setting, which may be a secret. `without_values` removes them before the message is reported.
* A setting may contain the accessor of an auth mount, or a UUID, which differs on the target. `with_new_ids` replaces these.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from conclave.formats.durations import parse_seconds

ACCESSOR: Final = re.compile(r"auth_[\w-]+?_[0-9a-f]{8}")  # of an auth mount: auth_userpass_1a2b3c4d
# An accessor or a UUID.
_ID: Final = re.compile(rf"{ACCESSOR.pattern}|[0-9a-f]{{8}}(?:-[0-9a-f]{{4}}){{3}}-[0-9a-f]{{12}}")
_DURATION: Final = re.compile(r"(?:\d{1,12}[hms]){1,3}")
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT")
HIDDEN_CHARACTERS_MIN: Final = 6
"""`without_values` leaves shorter strings in a message, because they are often words of the message itself."""


def is_same(one: Any, other: Any) -> bool:
    """Tell whether two values mean the same: all empty ones do, and "1h" and 3600, and lists in any order."""
    return bool(_normalized(one) == _normalized(other))


def is_empty(value: Any) -> bool:
    return _normalized(value) is None


def _normalized(value: Any) -> Any:
    # Every empty value becomes None: "", 0, "0s", False, [] and {}. Durations and times become seconds.
    if isinstance(value, dict):
        return {name: _normalized(each) for name, each in value.items()} or None
    if isinstance(value, list):
        # Order and duplicates do not count. `repr` makes entries of any type hashable and sortable.
        return sorted({repr(_normalized(each)) for each in value}) or None
    if isinstance(value, str):
        with suppress(ValueError):  # A text that only looks like a duration or a time is compared as text.
            if _DURATION.fullmatch(value):
                return parse_seconds(value) or None
            if _TIME.match(value):
                return datetime.fromisoformat(value).timestamp()
        return value.strip() or None
    return value or None


def without_values(message: str, settings: Any) -> str:
    """Return an error message with "…" in the place of each string of the settings that it quotes as a whole word."""
    quoted = {each for each in _strings(settings) if len(each) >= HIDDEN_CHARACTERS_MIN and each in message}
    # The longest come first: once a part of a value is replaced, the rest of that value would no longer be found.
    for each in sorted(quoted, key=len, reverse=True):
        message = re.sub(rf"(?<![\w-]){re.escape(each)}(?![\w-])", "…", message)
    return message


def _strings(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value.strip()
        yield repr(value)[1:-1]  # with escapes, as a message shows it between quotes
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _strings(each)


def with_new_ids(value: Any, new_ids: Mapping[str, str]) -> Any:
    """Return a value in whose strings the source's accessors and ids are replaced by the target's."""
    if isinstance(value, dict):
        return {name: with_new_ids(each, new_ids) for name, each in value.items()}
    if isinstance(value, list):
        return [with_new_ids(each, new_ids) for each in value]
    return _ID.sub(lambda found: new_ids.get(found[0], found[0]), value) if isinstance(value, str) else value

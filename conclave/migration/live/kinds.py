"""The kinds of objects that a mount has, derived from the declarations of its engine.

A path that can be read and written is a setting. One that ends in a name, and whose folder can be listed, is a collection.
`special.py` has what declarations cannot tell.
"""

import re
from collections.abc import Callable
from typing import Any, TypeAlias

from msgspec import Struct

from conclave.migration.outcome import Outcome
from conclave.migration.remote import Remote
from conclave.sdk.collection import item_patterns
from conclave.sdk.engine import Declaration, Engine, Operation
from conclave.sdk.fields.descriptions import Field, fields_of

Fields: TypeAlias = dict[str, Any]


class Kind(Struct, frozen=True):
    """How to copy the objects of one collection, or one setting.

    Attributes:
        path: of the collection's folder or of the setting, below the mount.
        name: in the report's counts.
        fields: those of a write.
        read: returns an object of either server in the form in which it is compared and written.
        prepare: may change the source's object, and report on it.
        options: returns further fields for a write, given the target's object.
        described: the names in a read that describe the object, and do not configure it.
        derived: the names in a read that a server computes during a write, and that must come out the same.
    """

    path: str
    name: str
    fields: tuple[Field, ...]
    is_collection: bool = True
    read: Callable[[Remote, str], Fields | None] = Remote.fields
    prepare: Callable[[Fields, Outcome], None] | None = None
    options: Callable[[Fields | None], Fields] | None = None
    described: frozenset[str] = frozenset()
    derived: tuple[str, ...] = ()


def declared_kinds(engine: type[Engine]) -> dict[str, Kind]:
    """Return the settings and collections of an engine by their paths."""
    patterns: dict[str, dict[Operation, Declaration]] = {}
    for each in engine.declarations():
        patterns.setdefault(each.pattern, {})[each.operation] = each
    kinds, items = {}, item_patterns(engine)
    for pattern, operations in sorted(patterns.items()):
        read, write = operations.get(Operation.READ), operations.get(Operation.UPDATE)
        if not (pattern and read and read.authenticated and write and write.writes and write.fields):
            continue
        path = pattern.rpartition("/")[0]
        if "{" not in pattern:
            kinds[pattern] = Kind(pattern, "settings", fields_of(write.fields), is_collection=False)
        elif path and items.get(path) == pattern and Operation.LIST in patterns.get(path, {}):
            noun = re.sub(r"\W", "_", path).removesuffix("s") + "s"
            kinds[path] = Kind(path, f"{engine.type}_{noun}", fields_of(write.fields))
    return kinds

"""The rules for changing a stored or sent type after a release. Source: docs/internals/releases.md.

A name is "module:Class" for a type, and "module:Class.member" for a field or a member of an enum.
"""

import ast
import inspect
import re
from collections.abc import Iterable, Iterator, Mapping
from importlib import import_module
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.cluster.features import Feature
from conclave.sdk.engine.mark_keys import DROPPED, NEEDS
from conclave.sdk.fields.marks import marked_fields
from tests.repo.stored_types.record import Release
from tests.repo.stored_types.shapes import Shape

TABLE: Final = "CHANGES in tests/repo/stored_types/changes.py"
REASON_WORDS_MIN: Final = 4


class Gated(NamedTuple):
    """It is written only once the cluster has `feature`. The code of `module`, below `conclave`, checks that."""

    feature: Feature
    module: str


class Harmless(NamedTuple):
    """A new field, value or default, or the removal of an optional field, does no harm while versions are mixed."""

    reason: str


class Renamed(NamedTuple):
    """A type, or a field of an array, had this name in the last release."""

    old_name: str


class NotStored(NamedTuple):
    """A type of the last release, by its name there, never reaches another version, for this reason."""

    reason: str


type Change = Gated | Harmless | Renamed | NotStored


def problems(
    release: Release, shapes: Mapping[str, Shape], changes: Mapping[str, Change], requests: Iterable[type[Struct]]
) -> list[str]:
    """Return each break of the rules, with its remedy. `requests` are the fields of all routes."""
    return list(_Comparison(release, shapes, changes, list(requests)).problems())


class _Comparison:
    def __init__(
        self, release: Release, shapes: Mapping[str, Shape], changes: Mapping[str, Change], requests: list[type[Struct]]
    ) -> None:
        self._release, self._shapes, self._changes, self._requests = release, shapes, changes, requests
        self._unused = set(changes)
        self._names = {old: self._name_today(old) for old in release.shapes}

    def problems(self) -> Iterator[str]:
        for old, before in self._release.shapes.items():
            name = self._names[old]
            if self._take(old, NotStored):
                continue
            if name is None:
                yield (
                    f"{old} is gone, but data of the last release must stay readable. Put it back, or add to {TABLE}: "
                    f'"module:NewName": Renamed("{old}"), or "{old}": NotStored("why no other version reads it").'
                )
            elif (now := self._shapes[name]).encoding != before.encoding:
                yield f"{name} was encoded as {before.encoding}, and is now as {now.encoding}. Undo that."
            elif now.encoding == "enum":
                yield from self._of_enum(name, before, now)
            else:
                yield from self._of_struct(name, before, now)
        for name, change in self._changes.items():
            if name in self._unused:
                yield f"{name} is no such change since the last release. Correct its name in {TABLE}, or remove it."
            elif flaw := self._flaw_of(change):
                yield f"{name}: {flaw}."

    def _name_today(self, old: str) -> str | None:
        """Follow a type that has moved or was renamed: it is the only new one with its fields, or with its name."""
        for name, change in self._changes.items():
            if isinstance(change, Renamed) and change.old_name == old and name in self._shapes:
                self._unused.discard(name)
                return name
        if old in self._shapes:
            return old
        new = self._shapes.keys() - self._release.shapes.keys()
        alike = {name for name in new if self._shapes[name].members.keys() == self._release.shapes[old].members.keys()}
        namesakes = {name for name in new if name.partition(":")[2] == old.partition(":")[2]}
        return next((found.pop() for found in (alike & namesakes, namesakes, alike) if len(found) == 1), None)

    def _of_enum(self, name: str, before: Shape, now: Shape) -> Iterator[str]:
        for member, value in before.members.items():
            if now.members.get(member, value) != value or value not in now.members.values():
                yield f"{name}.{member} had the value {value}, which is stored. Put it back."
        for member, value in now.members.items():
            if value not in before.members.values():
                yield from self._of_addition(f"{name}.{member}", "is a new value, which older members cannot decode")

    def _of_struct(self, name: str, before: Shape, now: Shape) -> Iterator[str]:
        is_array = now.encoding.startswith("array")
        # A map can lose a field with a default: new programs skip it, and older ones do without it.
        optional = () if is_array else before.defaults.keys() - now.members.keys()
        today = {
            each: each for each in before.members if not (each in optional and self._take(f"{name}.{each}", Harmless))
        }
        for field in now.members if is_array else ():
            if isinstance(change := self._changes.get(f"{name}.{field}"), Renamed) and change.old_name in today:
                today[change.old_name] = field
                self._unused.discard(f"{name}.{field}")
        if lost := [old for old, field in today.items() if field not in now.members]:
            renaming = (
                f'add "{name}.NEW": Renamed("{lost[0]}") to {TABLE}' if is_array else f'use field(name="{lost[0]}")'
            )
            yield f"{name}.{lost[0]} was removed. Put it back, even if it is unused. To rename it, {renaming}."
            return
        order = [field for field in now.members if is_array or field in before.members]
        if order[: len(today)] != list(today.values()):
            yield f"{name} has its fields in another order. Start with {', '.join(today.values())}; new ones go last."
            return
        for old, field in today.items():
            yield from self._of_type(f"{name}.{field}", before.members[old], now.members[field])
            if old in before.defaults:
                yield from self._of_default(f"{name}.{field}", before.defaults[old], now.defaults.get(field))
        for field in (field for field in now.members if field not in today.values()):
            if field not in now.defaults:
                self._unused.discard(f"{name}.{field}")
                yield f"{name}.{field} is new and has no default, so older records cannot be read. Give it one."
            elif not self._is_marked(name, field):
                marks = (
                    f"If a request sets it, mark the request's field `{field}` with `needs(Feature.NAME)`, or with "
                    "`ignored_until(Feature.NAME)` if it restricts nothing, in its outermost `Annotated`. Otherwise, write"
                )
                yield from self._of_addition(f"{name}.{field}", "is a new field, which older members drop", marks)

    def _of_type(self, name: str, before: str, now: str) -> Iterator[str]:
        before = re.sub(r"<(.+?)>", lambda found: f"<{self._names.get(found[1]) or found[1]}>", before)
        if not _admits(now, before):
            yield f"{name} was {before}, and is now {now}. Keep its type, and add a new field."
        elif not _admits(before, now):
            yield from self._of_addition(name, f"was {before}, and has new values, which older members cannot decode")

    def _of_default(self, name: str, before: str, now: str | None) -> Iterator[str]:
        if now != before and not self._take(name, Harmless):
            yield (
                f"{name} has lost its default {before}, which a record without the field needs. Put it back. "
                f'If every record has the field, add "{name}": Harmless("why") to {TABLE}.'
            )

    def _of_addition(self, name: str, fault: str, start: str = "Write") -> Iterator[str]:
        if not self._take(name, Gated, Harmless):
            yield (
                f"{name} {fault} during an upgrade. It needs a Feature of version {self._release.protocol + 1} in "
                f"cluster/features.py. {start} it only if `ctx.supports` that feature, and add "
                f'"{name}": Gated(Feature.NAME, "module.that.checks") to {TABLE}. '
                'If it does no harm to older members, add Harmless("why") there instead.'
            )

    def _take(self, name: str, *kinds: type[Change]) -> bool:
        """Tell whether the table has an entry of these kinds, which then counts as used."""
        if is_found := isinstance(self._changes.get(name), kinds):
            self._unused.discard(name)
        return is_found

    def _is_marked(self, name: str, field: str) -> bool:
        """Tell whether requests of the type's engine or package have this field, and all wait for a new feature."""
        home = _home_of(name.partition(":")[0])
        setting = [
            each
            for each in self._requests
            if _home_of(each.__module__.removeprefix("conclave.")) == home and field in each.__struct_fields__
        ]
        return bool(setting) and all(
            any(
                marked.name == field and feature.version > self._release.protocol
                for marked, feature in marked_fields(each, NEEDS, DROPPED)
            )
            for each in setting
        )

    def _flaw_of(self, change: Change) -> str:
        match change:
            case Gated(feature, _) if feature.version <= self._release.protocol:
                return f"the last release has {feature.name} already; add one of version {self._release.protocol + 1}"
            case Gated(feature, module) if not _checks(module, feature):
                return f"conclave.{module} does not check {feature}; name the module that does"
            case Harmless(reason) | NotStored(reason) if len(reason.split()) < REASON_WORDS_MIN:
                return "give the reason as a sentence"
            case _:
                return ""


def _home_of(module: str) -> list[str]:
    return module.split(".")[:2]


def _checks(module: str, feature: Feature) -> bool:
    try:
        source = inspect.getsource(import_module(f"conclave.{module}"))
    except ModuleNotFoundError:
        return False
    return any(isinstance(node, ast.Attribute) and node.attr == feature.name for node in ast.walk(ast.parse(source)))


def _admits(wide: str, narrow: str) -> bool:
    """Tell whether the text of one type has all values of another: it has only gained alternatives."""
    return all(any(_admits_one(one, other) for one in _split(wide, " | ")) for other in _split(narrow, " | "))


def _admits_one(wide: str, narrow: str) -> bool:
    (kind, _, inner), (other_kind, _, other_inner) = wide.partition("["), narrow.partition("[")
    if not (inner and other_inner and kind == other_kind):
        return wide == narrow
    items, other_items = _split(inner[:-1], ", "), _split(other_inner[:-1], ", ")
    return len(items) == len(other_items) and all(map(_admits, items, other_items, strict=False))


def _split(text: str, separator: str) -> list[str]:
    """Split outside brackets."""
    parts: list[str] = []
    for piece in text.split(separator):
        if parts and parts[-1].count("[") > parts[-1].count("]"):
            parts[-1] += separator + piece
        else:
            parts.append(piece)
    return parts

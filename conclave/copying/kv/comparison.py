"""Compares a versioned secret with the one on the target, which decides what an import may do. Pure.

The server numbers versions itself, so an import cannot skip a number. If the source's version 2 is destroyed, the import
writes a *placeholder* as version 2, and destroys it later. Until the import has finished the secret, the custom metadata on
the target is a *mark*: the key `MARK`, with the first version that the import writes. The mark tells an interrupted import
from a later change, and a placeholder from real data.

Here, `wanted` is the source's secret, and `found` is the target's. `marked` is the version in the mark, or 0 without a mark.
"""

import json
from collections.abc import Callable
from enum import Enum, auto
from typing import Any, Final

from conclave.copying.kv.model import Metadata, Secret, Version
from conclave.formats.typed_json import Raw

PLACEHOLDER: Final = b"{}"
MARK: Final = "incomplete_import_from_version"

type SameData = Callable[[Raw, Raw], bool]


class Relation(Enum):
    """What the target has."""

    SAME = auto()
    BEGINNING = auto()  # the first versions, or none; the rest can be appended
    DIFFERENT = auto()


def relation(wanted: Secret, found: Secret | None, now_seconds: float, is_same: SameData) -> Relation:
    """Compare two versioned secrets."""
    if found is None:
        return Relation.BEGINNING
    marked = first_marked_version(found)
    if found.current_version > wanted.current_version:
        return Relation.DIFFERENT
    # A mark takes the place of the custom metadata, so the metadata of a marked secret may differ.
    if not marked and not has_same_metadata(wanted, found):
        return Relation.DIFFERENT
    if not _has_same_history(wanted, found, marked, now_seconds, is_same):
        return Relation.DIFFERENT
    is_complete = found.current_version == wanted.current_version
    # A mark shows that the import has yet to write the custom metadata, unless the source's secret has the same mark.
    is_unfinished = marked and not has_same_metadata(wanted, found)
    return Relation.SAME if is_complete and not is_unfinished else Relation.BEGINNING


def is_same_data(one: Raw, other: Raw, number: Callable[[str], Any] = str.encode) -> bool:
    """Compare JSON without regard to white space, escapes and the order of keys.

    `number` converts the text of a number for the comparison. The default keeps the digits, so `1.0` differs from `1`. It
    returns bytes, so that a number equals no string.
    """
    if one == other:
        return True
    if not one or not other:
        return False
    first, second = (json.loads(each, parse_int=number, parse_float=number) for each in (one, other))
    return bool(first == second)


def is_same_when_rounded(one: Raw, other: Raw) -> bool:
    """Compare JSON for a versioned mount of Vault or OpenBao, which returns every number as a double."""
    return is_same_data(one, other, lambda text: repr(float(text)).encode())


def has_same_metadata(wanted: Secret, found: Secret) -> bool:
    """Compare the settings. Those that only Conclave has, such as the owner, count only if the source has set them."""
    source = wanted.metadata or Metadata()
    target = found.metadata or Metadata()
    return source.comparable() == target.comparable() and source.upkeep().items() <= target.upkeep().items()


def first_marked_version(found: Secret | None) -> int:
    """Return the first version that an interrupted import has written; 0 if the secret has no mark."""
    if found is None or found.metadata is None:
        return 0
    text = found.metadata.custom_metadata.get(MARK, "")
    return int(text) if text.isascii() and text.isdigit() else 0


def _has_same_history(wanted: Secret, found: Secret, marked: int, now_seconds: float, is_same: SameData) -> bool:
    """Tell whether the target's versions are those of the source, up to the target's newest."""
    source = {each.version: each for each in wanted.versions}
    target = {each.version: each for each in found.versions}
    common = [number for number in source if number <= found.current_version]
    if not all(_matches(source[number], target.get(number), marked, now_seconds, is_same) for number in common):
        return False
    # Versions that the source has pruned may be pruned on the target, too. But if they have data there,
    # a common version with data must show that the target is a copy of this source.
    is_related = any(source[number].data for number in common)
    only_on_target = [each for each in found.versions if each.version not in source]
    return is_related or all(each.destroyed or _is_placeholder(each, marked) for each in only_on_target)


def _matches(source: Version, target: Version | None, marked: int, now_seconds: float, is_same: SameData) -> bool:
    """Tell whether the target's version can stand for the source's. A deleted or destroyed version has no data."""
    #   source    target               they match
    #   no data   missing or no data   always
    #   data      missing or no data   if the source's deletion time has passed; `deletion_seconds` is infinite without one
    #   data      data                 if the data is the same
    #   no data   data                 if the target's version is a placeholder
    if target is None or not target.data:
        # The source's version may have reached its deletion time since it was read. Then the target need not have its data.
        return not source.data or source.deletion_seconds <= now_seconds
    if source.data:
        return is_same(source.data, target.data)
    return _is_placeholder(target, marked)


def _is_placeholder(version: Version, marked: int) -> bool:
    # Only the marked version and later ones can be placeholders. In any other version, "{}" is a user's data.
    is_from_interrupted_import = 0 < marked <= version.version
    return is_from_interrupted_import and (not version.data or is_same_data(version.data, PLACEHOLDER))

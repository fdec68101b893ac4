"""Decides where a moved secret's versions go in the target's history, and whether they have arrived. Pure.

They keep their numbers if the target is empty or has their beginning. Otherwise they follow the target's versions, so that
neither secret loses one. Unlike in an import, deleted versions count with their data.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from conclave.formats.typed_json import Raw
from conclave.migration.kv import comparison
from conclave.migration.kv.comparison import MARK, Relation, first_marked_version
from conclave.migration.kv.model import LONG_AGO, Metadata, Secret

UNKNOWN: Final = b'"unknown"'
"""In place of the data of a deleted version that has not been read. It matches any data."""


def with_deleted(secret: Secret, data: Mapping[int, Raw]) -> Secret:
    """Return a secret whose deleted versions have this data, or else `UNKNOWN`."""
    versions = [
        replace(each, data=data.get(each.version, UNKNOWN), deletion_time=LONG_AGO) if each.is_deleted else each
        for each in secret.versions
    ]
    return replace(secret, versions=versions)


def marked(found: Secret, first: int) -> Secret:
    """Return the target's secret as if an interrupted import had begun at a version; a `Writer` continues that."""
    return replace(found, metadata=Metadata(custom_metadata={MARK: str(first)}))


def continued(secret: Secret, found: Secret) -> Secret | None:
    """Return the history that the target must get, if it has the beginning or all of it already."""
    starts = (first_marked_version(found), found.current_version + 1 - len(_carried(secret).versions))
    candidates = (secret, *(appended(secret, found, start) for start in starts if start > 0))
    return next((each for each in candidates if _begins(each, found)), None)


def appended(secret: Secret, found: Secret, start: int) -> Secret:
    """Return the target's versions below `start`, followed by the secret's."""
    added = [replace(each, version=number) for number, each in enumerate(_carried(secret).versions, start)]
    return replace(secret, versions=[*(each for each in found.versions if each.version < start), *added])


def is_complete(wanted: Secret, found: Secret) -> bool:
    """Tell whether the target has all versions, in the same states, and the metadata."""
    is_finished = found.current_version == wanted.current_version and comparison.has_same_metadata(wanted, found)
    return is_finished and _begins(wanted, found)


def _carried(secret: Secret) -> Secret:
    """Leave out destroyed older versions: applications that read the target would get their placeholders."""
    return replace(secret, versions=[*(each for each in secret.versions[:-1] if each.data), *secret.versions[-1:]])


def _begins(wanted: Secret, found: Secret) -> bool:
    first = first_marked_version(found) or found.current_version + 1
    # Before all times of deletion, so that each version with data must have it on the target.
    if comparison.relation(wanted, marked(found, first), float("-inf"), _may_be_same) is Relation.DIFFERENT:
        return False
    mine = {each.version: each.is_deleted for each in wanted.versions if each.data}
    return all(
        each.is_deleted == mine[each.version] or (each.version >= first and not each.is_deleted)  # deleted at the end
        for each in found.versions
        if each.version in mine
    )


def _may_be_same(one: Raw, other: Raw) -> bool:
    return UNKNOWN in (one, other) or comparison.is_same_data(one, other)

"""The keys in `Meta.extra` of the marks that guard policies and upgrades. `fields/marks.py` creates and explains them."""

from collections.abc import Iterable
from typing import Any, Final

from msgspec import Meta

from conclave.formats.annotations import all_metadata_of, metadata_of

NEEDS: Final = "needs"
DROPPED: Final = "dropped"
NORMALIZED: Final = "normalized"
DENIED_AS: Final = "denied_as"
IMPLIED_BY: Final = "implied_by"
OLDER_NAME_OF: Final = "older_name_of"
IN_PATH: Final = "in_path"
_GUARDS: Final = frozenset({NEEDS, DROPPED, NORMALIZED, DENIED_AS, IMPLIED_BY, OLDER_NAME_OF, IN_PATH})


def has_misplaced_mark(annotation: Any) -> bool:
    """Tell whether such a mark is on a part of a field, such as a list's item. Nothing reads it there."""
    guards = _guards_in(all_metadata_of(annotation))
    return bool(guards) and len(guards) > len(_guards_in(metadata_of(annotation)))


def _guards_in(metadata: Iterable[Any]) -> list[Meta]:
    return [each for each in metadata if isinstance(each, Meta) and _GUARDS.intersection(each.extra or ())]

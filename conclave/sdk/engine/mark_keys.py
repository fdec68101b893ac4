"""The keys of the marks that policies and upgrades rely on, and a check that those marks are in the right place.

A *mark* is a `msgspec.Meta` in the `Annotated` of a request's field. Its entry in `Meta.extra` tells the core how to treat
the field, for example to reject it until all members are upgraded. `fields/marks.py` creates and explains the marks.

The core looks for marks only on a whole field. It would silently ignore one on a part, such as a list's item, and the guard
would be missing. So `checks.py` rejects such a declaration.
"""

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
    """Tell whether a field's annotation has one of these marks on a part, as in `list[Annotated[str, mark]]`."""
    at_any_depth = _guards_in(all_metadata_of(annotation))
    if not at_any_depth:
        return False
    on_whole_field = _guards_in(metadata_of(annotation))
    return len(at_any_depth) > len(on_whole_field)


def _guards_in(metadata: Iterable[Any]) -> list[Meta]:
    return [each for each in metadata if isinstance(each, Meta) and _GUARDS.intersection(each.extra or ())]

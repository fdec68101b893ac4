"""The normal spelling of a route's placeholders. Pure.

A handler that takes "Prod" for "prod" must declare that in `Engine.spellings`. The planner then rewrites the path before
anything judges it, so that policies, approvals, quotas and the audit log see one spelling.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from conclave.sdk.engine.storage import Storage

type Normalize = Callable[[str], str]
"""Returns the normal spelling of a name. It must not raise, add or remove slashes, or change its own result."""


class Spelling(Struct, frozen=True):
    """How a placeholder is normalised: `Spelling("role/{name}", str.lower)`.

    Attributes:
        start: ends with the placeholder, and stands for all patterns that start like it, whatever they call it.
        normalize: converts the name.
        chosen_by: returns that function instead, from the mount's settings.
        trims_slashes: whether a slash at the end of a `{name...}` means nothing.
        keeps_typed: whether the handler gets the name as the client typed it, for example to display it.
        path_in: returns the start of the name that is the path of another request, as in a lease's id. That path is
            normalised as its own route declares.
    """

    start: str
    normalize: Normalize = str
    chosen_by: Callable[[Storage], Normalize] | None = None
    trims_slashes: bool = False
    keeps_typed: bool = False
    path_in: Callable[[str], str] | None = None


CASE_FOLDS: Final = (str.lower, str.upper, str.casefold)
"""The functions that a `Collection` declares by itself. Other ones may escape, hash or reject a name."""

"""The normal spelling of a route's placeholders. Pure.

A *placeholder* is a part of a route's pattern, such as `{name}` in "role/{name}". If a handler treats "Prod" and "prod"
there as the same name, a client could avoid a `deny` on "role/prod" by sending "role/Prod". So the engine must declare that
in `Engine.spellings`. The core then rewrites the path when it plans the request, so that policies, approvals, quotas and the
audit log see one spelling.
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
        start: a pattern up to and including the placeholder. It stands for all patterns that start like it, whatever their
            placeholders are called: "role/{name}" also covers "role/{role}/secret-id".
        normalize: converts the name; by default, the name stays as it is.
        chosen_by: replaces `normalize` if the conversion depends on the mount's settings. It gets the mount's storage.
        trims_slashes: whether a slash at the end of a `{name...}`, which can span several segments, means nothing.
        keeps_typed: whether the handler gets the name as the client typed it, for example to display it.
        path_in: for a name that starts with the path of another request. It returns that path, such as "database/creds/app"
            for the lease id "database/creds/app/ID". The path is then normalised as its own route declares.
    """

    start: str
    normalize: Normalize = str
    chosen_by: Callable[[Storage], Normalize] | None = None
    trims_slashes: bool = False
    keeps_typed: bool = False
    path_in: Callable[[str], str] | None = None


CASE_FOLDS: Final = (str.lower, str.upper, str.casefold)
"""A `Collection` whose `stored_name` is one of these gets a `Spelling` automatically.

Other functions do not qualify, because they may escape, hash or reject a name.
"""

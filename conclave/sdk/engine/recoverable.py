"""What an engine declares in `Engine.recoverable`, so that its roles can be read in a loaded snapshot, and recovered.

    class Tickets(Engine):
        recoverable = (Recoverable("roles/{name}"),)

A recovery reads the role in the snapshot, and passes the result to the role's write. So the read must show every setting.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from conclave.sdk.engine.contexts import Context
from conclave.sdk.engine.declarations import Declaration, shape_of

OWNS_ACCOUNT: Final = "writing it changes an external account"


class RoleId(Struct, frozen=True):
    """Where a role stores its `role_id`, which is the name of its alias. `path` gets the role's name."""

    path: Callable[[str], str]
    record_type: type[Struct]
    attribute: str = "role_id"


class Recoverable(Struct, frozen=True):
    """A route with one placeholder, whose read only shows a record, and does not wait.

    Attributes:
        obstacle: why its records can only be read.
        fields: gets a record's name and the data of its read; returns the fields of its write, if those differ.
            If the write has `cas_required`, they include the record's version as `cas`.
        pinned: values of the read that the write looks up elsewhere. The recovery fails if they have changed.
        role_id: lets a deleted role keep its id.
    """

    pattern: str
    obstacle: str = ""
    fields: Callable[[Context, str, dict[str, Any]], dict[str, Any]] | None = None
    pinned: tuple[str, ...] = ()
    role_id: RoleId | None = None

    def is_shown_by(self, declared: Declaration) -> bool:
        """Tell whether a read or list is at this route, or at its folder in the singular or plural."""
        folder = self.pattern.rpartition("/")[0]
        return shape_of(declared.pattern).rstrip("/") in (shape_of(self.pattern), folder, f"{folder}s")

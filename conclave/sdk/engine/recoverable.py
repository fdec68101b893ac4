"""What an engine declares in `Engine.recoverable`, so that its roles can be read in a loaded snapshot, and recovered.

    class Tickets(Engine):
        recoverable = (Recoverable("roles/{name}"),)

A *loaded* snapshot is a backup that is opened beside the live state, and a *recovery* brings one record back from it
(`system/backup/recovery/`). The recovery reads the role in the snapshot, and passes the result to the role's write. So the
read must show every setting. It then reads the written role, and fails if that differs from the snapshot's.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from conclave.sdk.engine.contexts import Context
from conclave.sdk.engine.declarations import Declaration, shape_of

OWNS_ACCOUNT: Final = "writing it changes an external account"
"""A common `Recoverable.obstacle`."""


class RoleId(Struct, frozen=True):
    """Where an auth method's role stores its `role_id`. That id names the alias which links its logins to an entity.

    Attributes:
        path: returns the storage path of a role, given its name.
        record_type: the type of the record at that path.
        attribute: the record's field with the id.
    """

    path: Callable[[str], str]
    record_type: type[Struct]
    attribute: str = "role_id"


class Recoverable(Struct, frozen=True):
    """A route with one placeholder, whose read only shows a record, and does not wait.

    Attributes:
        obstacle: why its records can be read in a snapshot, but not recovered; empty if they can be recovered.
        fields: gets a record's name and the data of its read; returns the fields of its write, if those differ.
            If the write has `cas_required`, they include the record's version as `cas`.
        pinned: fields of the read that the write does not take, but looks up elsewhere, such as the ids of AWS principals.
            The recovery fails if the write finds other values than the snapshot has.
        role_id: lets a deleted role keep its id.
    """

    pattern: str
    obstacle: str = ""
    fields: Callable[[Context, str, dict[str, Any]], dict[str, Any]] | None = None
    pinned: tuple[str, ...] = ()
    role_id: RoleId | None = None

    def is_shown_by(self, declared: Declaration) -> bool:
        """Tell whether a read or list shows these records: for "role/{name}", it is at that route, "role/" or "roles/"."""
        folder = self.pattern.rpartition("/")[0]
        return shape_of(declared.pattern).rstrip("/") in (shape_of(self.pattern), folder, f"{folder}s")

"""What an engine declares in `Engine.reported`, so that reports list its stale secrets, unused roles and old certificates.

    from conclave.sdk.engine.reports import roles_in

    ROLES = roles_in("role/", area="roles/")

    class Tickets(Engine):
        reported = (ROLES,)

        @operation("creds/{name}", read=True, writes=True)
        def credentials(self, ctx: MountContext, name: str) -> Response:
            ctx.note_use(ROLES, name)

There are four kinds of declarations: `Stored` for secrets and roles, `Certificates`, and `Checked` and `CheckedSchedule` for
records that a new release may reject.

The core stores when each object was last used, deletes that time with the object's record, and applies the client's policies
to a report. `Facts` never contain a secret's value.
A login needs no `note_use` if it sets `Login.role`. `engines/kv/reports.py` is an example for secrets.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from msgspec import Struct

from conclave.cluster.features import Feature
from conclave.sdk.engine.storage import Storage
from conclave.sdk.engine.times import Times
from conclave.sdk.messages import Operation
from conclave.sdk.search import Detail, Disclosure

USE_TIMES: Final = "last-used/"
"""The core's directory in the storage of an engine that declares `Stored` objects."""


class Facts(Struct, frozen=True):
    """The metadata of a secret. Times are nanoseconds since 1970; 0: none.

    Attributes:
        rotation_due_ns: when it should have a new value.
        deleted_ns: the cluster's time from which its current data is unreadable, and it is not reported.
        has_data: whether data has ever been written.
    """

    created_ns: int = 0
    owner: str = ""
    expires_ns: int = 0
    rotation_due_ns: int = 0
    deleted_ns: int = 0
    has_data: bool = True


class Stored(Struct, frozen=True):
    """Secrets or roles, with one record each. The logins of an auth method count as uses of its first `Stored`.

    Attributes:
        directories: of the mount's storage. An object's record is in one of them, under the object's name. It may move to a
            directory that comes later in this tuple.
        disclosures: all operations that show names or metadata. A report shows an object only to a token that could see it
            through one of them.
        area: the part of an object's path in a report between the mount and the name: "roles/".
        is_lower_case: whether names are stored in lower case, however requests spell them.
        describe: returns the facts in a record of the last directory. Without it, the core notes when a record is created.
    """

    directories: tuple[str, ...]
    disclosures: tuple[Disclosure, ...]
    area: str = ""
    is_role: bool = False
    is_lower_case: bool = False
    describe: Callable[[bytes], Facts] | None = None


class Expiring(Struct, frozen=True):
    """A certificate in a report.

    Attributes:
        position: the key by which `Certificates.find` sorts, and from which it can continue.
        id: the end of its path.
    """

    position: str
    id: str
    common_name: str
    expires_ns: int


class Certificates(Struct, frozen=True):
    """Certificates that expire.

    Attributes:
        area: the part of a certificate's path between the mount and its id: "cert/".
        listings: paths below the mount. A token sees the certificates if it may list one of them.
        find: gets the storage, the first position, the current time, and the latest expiry. It yields the certificates in
            the order of their positions. After a short piece of work without a result, it yields None, so that the report
            can pause.
    """

    area: str
    listings: tuple[str, ...]
    find: Callable[[Storage, str, int, int], Iterator[Expiring | None]]


class Checked(Struct, frozen=True):
    """Records that an earlier release accepted, and that this version may reject or read differently.

    Attributes:
        objects: where they are, and who may see them. If several checks have the same `Stored.area`, only the last one that
            applies is run.
        check: gets a record, in a thread, and raises `InvalidRequest` with the reason. The reason is logged, so it must
            contain no secret.
        until: set it for records that are still valid. They are then checked only until every member has this feature.
        gather: gets the storage and a record, and returns what `check` gets instead, if that needs other records.
    """

    objects: Stored
    record_type: type[Struct]
    check: Callable[[Any], object]
    until: Feature | None = None
    gather: Callable[[Storage, Any], object] = lambda _, record: record


class CheckedSchedule(Struct, frozen=True):
    """The `RootSchedule` of a mount's own credential. `fault` returns why a write would reject it; empty if it is valid."""

    fault: Callable[[Storage, Any, Times], str]


type Reported = Stored | Certificates | Checked | CheckedSchedule


def roles_in(directory: str, *, area: str = "", is_lower_case: bool = False) -> Stored:
    """Declare the roles in a directory ("role/"), which the API lists and reads below `area`; by default, the same path."""
    area = area or directory
    disclosures = (Disclosure(Operation.LIST, area, Detail.NAME), Disclosure(Operation.READ, area, Detail.METADATA))
    return Stored((directory,), disclosures, area, is_role=True, is_lower_case=is_lower_case)

"""What an engine declares in `Engine.reported`, so that reports list its stale secrets, unused roles and old certificates.

    from conclave.sdk.engine.reports import roles_in

    ROLES = roles_in("role/", area="roles/")

    class Tickets(Engine):
        reported = (ROLES,)

        @operation("creds/{name}", read=True, writes=True)
        def credentials(self, ctx: MountContext, name: str) -> Response:
            ctx.note_use(ROLES, name)

The core stores the times of use, deletes them with their records, and applies the policies. Facts never contain a value.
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
        directories: those with the records, under the objects' names. An object may move to a later one.
        disclosures: all operations that show names or metadata. A report shows a token no other objects than they do.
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
        position: orders the certificates of one declaration.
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
            the order of their positions, and None after any other short piece of work.
    """

    area: str
    listings: tuple[str, ...]
    find: Callable[[Storage, str, int, int], Iterator[Expiring | None]]


class Checked(Struct, frozen=True):
    """Records that an earlier release accepted, and that this version may reject or read differently.

    Attributes:
        objects: where they are, and who may see them. Of the checks of one area, the last that applies runs.
        check: gets a record, in a thread, and raises `InvalidRequest` with the reason. It is logged: include no secret.
        until: for records that are still valid. They are checked only until every member has this feature.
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

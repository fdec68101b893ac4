"""The question of a search and its bounded result. Pure. Members send these types: new fields need defaults."""

import re
from collections.abc import Hashable, Iterable
from enum import Enum, StrEnum
from typing import Any, ClassVar, Final

from msgspec import Struct, structs

from conclave.formats.timestamps import parse_moment, rfc3339

ROWS: Final = 1000
ROWS_MAX: Final = 10_000
CHARACTERS_MAX: Final = 4 << 20
"""Limit of the paths and names in a result, because clients choose their lengths."""
OPERATIONS: Final = ("read", "list", "scan", "create", "update", "patch", "delete", "recover")


class Outcome(StrEnum):
    """How a request ended. If its records disagree, as after a failover, the later value here counts."""

    UNKNOWN = "unknown"
    FAILED = "failed"
    DENIED = "denied"
    HELD = "held"
    NOT_FOUND = "not-found"
    OK = "ok"
    WRAPPED = "wrapped"
    APPROVED = "approved"


SUCCESSES: Final = (Outcome.OK, Outcome.WRAPPED, Outcome.APPROVED)
_RANKS: Final = {outcome: rank for rank, outcome in enumerate(Outcome)}


class Grouping(Enum):
    """What one row stands for."""

    NONE = "none"  # a request
    CREATED = "created"  # a request that returned a credential
    READS = "reads"  # a path's successful reads with a version, those without one, or its writes
    REQUESTS = "requests"  # the served requests with the same entity, policies, operation and path
    PEOPLE = "people"  # the requests of one login of an entity


class Query(Struct, frozen=True, kw_only=True):
    """A request must fit each field that is set, and any one value of it."""

    paths: tuple[str, ...] = ()  # from the root namespace, also as for `kv get`; a last "*" matches any rest
    who: tuple[str, ...] = ()  # entity ids, or names in the log
    policy: str = ""
    operations: tuple[str, ...] = ()
    since_ns: int = 0
    outcomes: tuple[str, ...] = ()
    grouping: Grouping = Grouping.NONE
    limit: int = ROWS


class Row(Struct, kw_only=True, omit_defaults=True, gc=False):
    """A request, or the last one of a group."""

    time_ns: int
    request_id: str
    namespace: str
    path: str  # within the namespace
    operation: str
    outcome: Outcome
    entity_id: str = ""
    name: str = ""  # of the login; a child token has none
    display_name: str = ""
    policies: tuple[str, ...] = ()
    token_namespace_id: str = ""
    mount_type: str = ""
    remote_address: str = ""
    version: int = 0  # of a kv secret; in a group, the highest
    created: str = ""  # "token", "secret-id", "certificate", "lease", or "session" (perhaps, of a cloud)
    handle: str = ""  # its accessor or serial number, as logged
    node: str = ""
    count: int = 1
    first_ns: int = 0  # of a group's first request; 0 if that is `time_ns`, or from release 0.5.0
    versions: tuple[int, ...] = ()  # of a group, sorted: the lowest `Row.VERSIONS_MAX`

    VERSIONS_MAX: ClassVar = 64

    @property
    def characters(self) -> int:
        return len(self.path) + len(self.name) + len(self.display_name) + sum(map(len, self.policies))

    def shown(self, name: str | None) -> dict[str, Any]:
        """Return the fields for a client, with the name of the entity if that is known."""
        return {
            "time": rfc3339(self.time_ns),
            "who": name or self.name or self.entity_id or self.display_name,
            "operation": self.operation,
            "path": self.namespace + self.path,
            "outcome": self.outcome.value,
            "version": self.version,
            "remote_address": self.remote_address,
            "node": self.node,
            "entity_id": self.entity_id,
            "request_id": self.request_id,
        }


class Found(Struct):
    """Rows, newest first, and the reasons why some may be missing."""

    rows: list[Row] = []
    incomplete: list[str] = []
    first_ns: int = 0  # the oldest record, whether it fits or not; 0 without records
    enabled_ns: int = 0  # the same, if that is the test record of a new device


class Rows:
    """Collects the newest rows of a query, each request or group once."""

    def __init__(self, query: Query) -> None:
        self._query = query
        self._rows: dict[Hashable, Row] = {}
        self._characters = 0
        self._is_cut = False

    def add(self, row: Row, *, is_copy: bool = False) -> None:
        """Add a row, if it belongs to the grouping. `is_copy`: another device may have counted the same requests."""
        if (key := _key(self._query.grouping, row)) is None:
            return
        if (known := self._rows.get(key)) is None:
            self._rows[key] = row
            self._characters += row.characters
            if len(self._rows) > 2 * self._query.limit or self._characters > 2 * CHARACTERS_MAX:
                self._trim()
            return
        is_same = known.request_id == row.request_id
        last = max(known, row, key=lambda each: (_RANKS[each.outcome] if is_same else 0, each.time_ns))
        count = max(known.count, row.count) if is_same or is_copy else known.count + row.count
        first_ns = min(known.first_ns or known.time_ns, row.first_ns or row.time_ns) if count > 1 else 0
        versions = sorted({*known.versions, known.version, *row.versions, row.version} - {0})
        lowest, highest = tuple(versions[: Row.VERSIONS_MAX]), max(known.version, row.version)
        self._rows[key] = structs.replace(last, count=count, version=highest, first_ns=first_ns, versions=lowest)

    def found(self, incomplete: Iterable[str]) -> Found:
        self._trim()
        cut = ["There are too many results, so only the newest are shown."] if self._is_cut else []
        return Found(list(self._rows.values()), list(dict.fromkeys([*incomplete, *cut])))

    def _trim(self) -> None:
        newest = sorted(self._rows.items(), key=lambda item: -item[1].time_ns)
        self._rows, self._characters = {}, 0
        for key, row in newest[: self._query.limit]:
            if self._characters < CHARACTERS_MAX:
                self._rows[key] = row
                self._characters += row.characters
        self._is_cut |= len(self._rows) < len(newest)


def _key(grouping: Grouping, row: Row) -> Hashable:
    match grouping:
        case Grouping.READS:
            is_use = row.operation in ("read", "create", "update", "patch") and row.outcome in SUCCESSES
            return (row.namespace, row.path, row.operation == "read", row.version > 0) if is_use else None
        case Grouping.REQUESTS:
            key = row.entity_id, row.policies, row.token_namespace_id, row.namespace, row.operation, row.path
            return key if row.outcome in (*SUCCESSES, Outcome.NOT_FOUND) else None
        case Grouping.PEOPLE:
            return row.entity_id, row.name
        case Grouping.CREATED if not row.created:
            return None
    return row.request_id or row.time_ns, row.path  # An approved request has the id of its unwrapping.


def query_of(*, path: str, since: str, operation: str, denied: bool, limit: int, now_ns: int) -> Query:
    """Return the query for a client's words; raises `ValueError`."""
    if not 0 < limit <= ROWS_MAX:
        raise ValueError(f"limit must be between 1 and {ROWS_MAX}")
    if operation and operation not in OPERATIONS:
        raise ValueError(f"operation must be one of {', '.join(OPERATIONS)}")
    path = re.sub("//+", "/", path.strip()).lstrip("/").removeprefix("v1/")
    if "*" in path[:-1] or "+" in path.split("/"):
        raise ValueError('the only wildcard in a path is a "*" at its end')
    try:
        since_ns = since and parse_moment(since if ":" in since else since.removesuffix(" ago") + " ago", now_ns)
    except ValueError:
        raise ValueError("since must be an age, such as 7d, or a time, such as 2027-03-01T14:30:00Z") from None
    if since_ns and since_ns > now_ns:
        raise ValueError("since is in the future")
    return Query(
        paths=(path + "*" * path.endswith("/"),) if path else (),
        operations=(operation,) if operation else (),
        since_ns=max(since_ns or 0, 0),
        outcomes=(Outcome.DENIED,) if denied else (),
        limit=limit,
    )


def person_in(people: Found, name: str) -> str:
    """Return the value for `Query.who` from the rows of `Grouping.PEOPLE`; raises `ValueError` unless there is one."""
    names = {row.entity_id or row.name or name: row.name for row in sorted(people.rows, key=lambda row: row.name)}
    if not names:
        raise ValueError(" ".join([f'nobody is named "{name}" in the audit log.', *people.incomplete]))
    if len(names) > 1:
        choices = ", ".join(f"{login} ({entity_id})" for entity_id, login in names.items())
        raise ValueError(f'"{name}" is ambiguous; use one of these names or ids: {choices}')
    return next(iter(names))

"""The query of a search in audit logs, and its bounded result. Pure.

A `Query` selects requests, and its `Grouping` says which of them share a `Row`. A request usually has two records, one of the
request and one of the response, and several audit devices may have logged it. So `Rows` merges them. The result is a `Found`.

The last functions put into words what a search has covered and what it may have missed, such as *namesakes*: other logins
whose names resemble the one that was searched for. A *login* is a user or role of an auth method, such as "userpass/bob".

The members of a cluster send these types to each other, so new fields need defaults.
"""

from collections.abc import Collection, Hashable, Iterable, Mapping
from enum import Enum, StrEnum
from typing import Any, ClassVar, Final

from msgspec import Raw, Struct, structs

from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import parse_deadline, parse_moment, rfc3339
lazy from conclave.audit_logs.search.fingerprints import FINGERPRINTS_MAX
lazy from conclave.audit_logs.search.periods import to_second
lazy from conclave.audit_logs.search.spellings import LOOKUP, operation_of, path_of

ROWS: Final = 1000
ROWS_MAX: Final = 10_000
NAMESAKES_MAX: Final = 20
CHARACTERS_MAX: Final = 4 << 20
"""Limit of the paths and names in a result, because clients choose their lengths."""


class Outcome(StrEnum):
    """How a request ended. If its records disagree, as after a failover, the value that is declared later counts."""

    UNKNOWN = "unknown"  # only the request is logged, and no response
    FAILED = "failed"
    DENIED = "denied"
    HELD = "held"  # stored until others approve it
    NOT_FOUND = "not-found"
    OK = "ok"
    WRAPPED = "wrapped"  # served, and the response is in a wrapping token
    APPROVED = "approved"  # served after its approval


SUCCESSES: Final = (Outcome.OK, Outcome.WRAPPED, Outcome.APPROVED)
_RANKS: Final = {outcome: rank for rank, outcome in enumerate(Outcome)}


class Grouping(Enum):
    """What one row stands for."""

    NONE = "none"  # a request
    CREATED = "created"  # a request that returned a credential
    # A path's successful reads, or its successful writes. Those with a kv version have their own row.
    READS = "reads"
    REQUESTS = "requests"  # the served requests with the same entity, policies, operation and path
    PEOPLE = "people"  # the requests of one login of an entity
    SUMMARY = "summary"  # the requests with the same client, operation, path, outcome and detail


class Route(Struct, frozen=True):
    """Another path and operation that reach the object of a query, such as the path with its id instead of its name."""

    path: str  # from the root namespace; "+" is any segment
    operation: str
    # For a route that names the object in its body instead of its path: the logged body must contain one of these texts.
    values: tuple[str, ...] = ()
    besides: tuple[str, ...] = ()  # paths that a "+" does not stand for

    def fits(self, path: str, operations: set[str], body: Raw) -> bool:
        """Tell whether a logged request has this route."""
        if self.operation not in operations or path in self.besides:
            return False
        if path.count("/") != self.path.count("/"):
            return False
        segments = zip(self.path.split("/"), path.split("/"), strict=True)
        if not all(wanted in (logged, "+") for wanted, logged in segments):
            return False
        if not self.values:
            return True
        return any(each.encode() in bytes(body) for each in self.values)


class Query(Struct, frozen=True, kw_only=True):
    """A request must fit each field that is set, and any one value of it."""

    paths: tuple[str, ...] = ()  # from the root namespace; a kv secret needs no "data/"; a last "*" matches any rest
    who: tuple[str, ...] = ()  # entity ids, or names in the log
    policy: str = ""
    operations: tuple[str, ...] = ()
    since_ns: int = 0
    outcomes: tuple[str, ...] = ()
    grouping: Grouping = Grouping.NONE
    limit: int = ROWS
    routes: tuple[Route, ...] = ()  # a request with one of these need not fit `paths` and `operations`
    mounts: dict[str, str] = {}  # today's paths of mounts by accessor, to find records from before a mount was moved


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
    # The namespace of the last policy that granted the request; "" for the root namespace, or without such a policy.
    token_namespace_id: str = ""
    mount_type: str = ""
    remote_address: str = ""
    version: int = 0  # of a kv secret; in a group, the highest
    # The credential in the response: "token", "secret-id", "certificate", "lease", or "session". The last stands for a write
    # to a cloud's engine without a lease, which may have issued a session.
    created: str = ""
    handle: str = ""  # that credential's accessor, serial number or lease id, as logged
    node: str = ""  # whose log has the request
    count: int = 1  # the requests in the group
    first_ns: int = 0  # of a group's first request; 0 if that is `time_ns`
    versions: tuple[int, ...] = ()  # of a group, sorted: the lowest `Row.VERSIONS_MAX`
    mount_accessor: str = ""
    # Digests of all keys and values that a group of `READS` has read or written (`fingerprints.py`); none if one is unknown.
    fingerprints: tuple[str, ...] = ()
    detail: str = ""  # the summary in the response to a change of grants or members

    VERSIONS_MAX: ClassVar = 64

    @property
    def characters(self) -> int:
        """Its share of `CHARACTERS_MAX`."""
        return sum(map(len, (self.path, self.name, self.display_name, self.detail, *self.policies, *self.fingerprints)))

    @property
    def is_failed_login(self) -> bool:
        """Whether its name is only the one that a client has tried."""
        return not (self.entity_id or self.display_name) and bool(self.name)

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
            "count": self.count,
            "detail": self.detail,
        }


class Found(Struct):
    """Rows, newest first, and the reasons why some may be missing."""

    rows: list[Row] = []
    incomplete: list[str] = []
    first_ns: int = 0  # the time of the log's oldest record, whether it fits the query or not; 0 without records
    # `first_ns` if the oldest record is the test of a new device, so that no earlier record is missing; otherwise 0.
    enabled_ns: int = 0
    last_ns: int = 0  # the time of the newest record
    is_known: bool = False  # a request with the query's path was served, whoever sent it and whenever
    is_folder: bool = False  # a request had a path below the query's path
    namesakes: dict[str, str] = {}  # with `Grouping.PEOPLE`, the logins with a similar name, by their entities' ids


class Rows:
    """Collects the newest rows of a query, each request or group once."""

    def __init__(self, query: Query) -> None:
        self._query = query
        self._rows: dict[Hashable, Row] = {}
        self._characters = 0
        self._is_cut = False

    def add(self, row: Row, *, is_copy: bool = False) -> None:
        """Add a row, if it belongs to the grouping. `is_copy`: another device may have counted the same requests."""
        key = _key(self._query.grouping, row)
        if key is None:
            return
        known = self._rows.get(key)
        if known is not None:
            self._rows[key] = _merged(known, row, is_copy=is_copy)
            return
        self._rows[key] = row
        self._characters += row.characters
        # Trimming sorts all rows, so it waits until there are twice as many as the limits allow.
        if len(self._rows) > 2 * self._query.limit or self._characters > 2 * CHARACTERS_MAX:
            self._trim()

    def found(self, incomplete: Iterable[str]) -> Found:
        """Return the result. `incomplete` has the sentences that say why rows may be missing."""
        self._trim()
        cut = ["There are too many results, so only the newest are shown."] if self._is_cut else []
        return Found(list(self._rows.values()), list(dict.fromkeys([*incomplete, *cut])))

    def found_in(self, parts: Collection[Found]) -> Found:
        """Combine the results of several logs. The caller must have passed their rows to `add`."""
        found = self.found(each for part in parts for each in part.incomplete)
        starts = ((each.first_ns, each.enabled_ns) for each in parts if each.first_ns)
        found.first_ns, found.enabled_ns = min(starts, default=(0, 0))
        found.last_ns = max((each.last_ns for each in parts), default=0)
        found.is_known = any(each.is_known for each in parts)
        found.is_folder = any(each.is_folder for each in parts)
        found.namesakes = {key: name for each in parts for key, name in each.namesakes.items()}
        return found

    def _trim(self) -> None:
        newest = sorted(self._rows.items(), key=lambda item: -item[1].time_ns)
        self._rows = {}
        self._characters = 0
        for key, row in newest[: self._query.limit]:
            if self._characters < CHARACTERS_MAX:
                self._rows[key] = row
                self._characters += row.characters
        self._is_cut |= len(self._rows) < len(newest)


def _merged(known: Row, row: Row, *, is_copy: bool) -> Row:
    """Return one row for two with the same key: two records of one request, or two parts of a group."""
    is_same_request = known.request_id == row.request_id
    if is_same_request:
        latest = max(known, row, key=lambda each: (_RANKS[each.outcome], each.time_ns))
    else:
        latest = max(known, row, key=lambda each: each.time_ns)
    is_counted_twice = is_same_request or is_copy
    count = max(known.count, row.count) if is_counted_twice else known.count + row.count
    first_ns = 0
    if count > 1:
        first_ns = min(known.first_ns or known.time_ns, row.first_ns or row.time_ns)
    versions = {*known.versions, known.version, *row.versions, row.version}
    versions.discard(0)  # A request without a version has 0.
    return structs.replace(
        latest,
        count=count,
        first_ns=first_ns,
        version=max(known.version, row.version),
        versions=tuple(sorted(versions)[: Row.VERSIONS_MAX]),
        fingerprints=_merged_fingerprints(known, row),
    )


def _merged_fingerprints(known: Row, row: Row) -> tuple[str, ...]:
    """Return the fingerprints of both rows; none if those of one row are unknown, or if there are too many."""
    if not known.fingerprints or not row.fingerprints:
        return ()
    fingerprints = tuple({*known.fingerprints, *row.fingerprints})
    return fingerprints if len(fingerprints) <= FINGERPRINTS_MAX else ()


def _key(grouping: Grouping, row: Row) -> Hashable:
    """Return what the rows of one group share; None if the grouping leaves this row out."""
    match grouping:
        case Grouping.READS:
            is_use = row.operation in ("read", "create", "update", "patch") and row.outcome in SUCCESSES
            return (row.namespace, row.path, row.operation == "read", row.version > 0) if is_use else None
        case Grouping.REQUESTS:
            key = row.entity_id, row.policies, row.token_namespace_id, row.namespace, row.operation, row.path
            return key if row.outcome in (*SUCCESSES, Outcome.NOT_FOUND) else None
        case Grouping.PEOPLE:
            return None if row.is_failed_login else (row.entity_id, row.name)
        case Grouping.SUMMARY:
            if row.outcome is Outcome.UNKNOWN:
                return None
            client = row.entity_id or row.display_name or row.name
            return client, row.namespace, row.path, row.operation, row.outcome, row.detail
        case Grouping.CREATED if not row.created:
            return None
    # With `NONE` and `CREATED`, each request has its own row. The id alone is not enough: an approved request runs when its
    # client unwraps a token, and has the id of that request to unwrap.
    return row.request_id or row.time_ns, row.path


def query_of(
    *, path: str, since: str, operation: str, denied: bool, limit: int, now_ns: int, summary: bool = False
) -> Query:
    """Return the query for the parameters of a search, as a person has typed them; raises `ValueError`."""
    if not 0 < limit <= ROWS_MAX:
        raise ValueError(f"limit must be between 1 and {ROWS_MAX}")
    path = path_of(path)
    if "*" in path[:-1] or "+" in path.split("/"):
        raise ValueError('the only wildcard in a path is a "*" at its end')
    since_ns = _moment(since.strip(), now_ns) if since else 0
    if since_ns > now_ns:
        raise ValueError("since is in the future")
    if path.endswith("/"):
        path += "*"
    return Query(
        paths=(path,) if path else (),
        operations=(operation_of(operation),) if operation else (),
        since_ns=max(since_ns, 0),
        outcomes=(Outcome.DENIED,) if denied else (),
        grouping=Grouping.SUMMARY if summary else Grouping.NONE,
        limit=limit,
    )


def _moment(since: str, now_ns: int) -> int:
    is_time = ":" in since
    is_date = not is_time and since.count("-") > 1
    try:
        if is_time:
            return parse_moment(since, now_ns)
        if is_date:
            return parse_deadline(since) * NANOSECONDS
        age = since.removesuffix(" ago")
        return parse_moment(f"{age} ago", now_ns)
    except ValueError:
        raise ValueError("since must be an age, a date or a time: 7d, 2027-03-01 or 2027-03-01T14:30:00Z") from None


def doubt(query: Query, found: Found) -> str:
    """Return a sentence if the log suggests that the query's path is not the one that was meant."""
    if not (query.paths and found.first_ns) or found.is_known:
        return ""
    path = query.paths[0]
    if found.is_folder:
        return f"The requests in the folder {path}/ are left out. To include them, end the path with a slash."
    # Any row suggests that the path is right, except for a client's look-up of the mount (`LOOKUP`), which fits any spelling.
    if any(not row.path.startswith(LOOKUP) for row in found.rows):
        return ""
    return f"The log has no served request for {path}. Check its spelling; a folder ends in a slash."


def coverage(query: Query, who: str, found: Found) -> list[str]:
    """Return the sentences of a response's field `checked`: the period, and the requests that would have been found."""
    if not found.first_ns:
        return []
    start_ns = max(found.first_ns, query.since_ns)
    sentences = [f"Searched the log from {to_second(start_ns)} to {to_second(max(start_ns, found.last_ns))}."]
    asked = " or ".join(query.operations)
    if query.paths or asked:
        operations = f"every request that counts as {asked}" if asked else "reads, changes and deletions"
        others = ", ".join(dict.fromkeys(each.path for each in query.routes if each.path not in query.paths))
        paths = ""
        if query.paths:
            paths = f" at {query.paths[0]}"
            if others:
                paths += f", and at {others}"
        sentences.append(f"Covered {operations}{paths}.")
    if query.paths:
        sentences.append(
            "Not checked: copies, names from before a move or a renaming, and side effects of other requests."
        )
    if who:
        sentences.append("A request with an ended token or an orphan token names nobody.")
    return sentences


def unchecked(namesakes: Mapping[str, str]) -> list[str]:
    """Return a sentence for each login that may be the same person, from their names by their entities' ids."""
    return [
        f"The requests of {name} are not checked. If it is the same person, search for {key}."
        for key, name in sorted(namesakes.items())[:NAMESAKES_MAX]
    ]


def person_in(people: Found, name: str) -> str:
    """Return the value for `Query.who` that a typed name stands for.

    `people` is the result of a search for that name with `Grouping.PEOPLE`.

    Raises:
        ValueError: nobody has that name, or several people do.
    """
    logins: dict[str, str] = {}  # the name of a login, by its value for `Query.who`
    for row in sorted(people.rows, key=lambda row: row.name):
        who = row.entity_id or row.name or name
        logins[who] = row.name
    if not logins:
        sentences = [f'nobody is named "{name}" in the audit log.']
        if people.namesakes:
            sentences.append(f'Did you mean "{min(people.namesakes.values())}"?')
        raise ValueError(" ".join([*sentences, *people.incomplete]))
    if len(logins) > 1:
        choices = ", ".join(f"{login} ({who})" for who, login in logins.items())
        raise ValueError(f'"{name}" is ambiguous; use one of these names or ids: {choices}')
    return next(iter(logins))

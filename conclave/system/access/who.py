"""The response of `sys/access/who`: everybody who can read, change or delete an object, and through which policies.

* A *holder* has policies that apply together: a user with its entity and groups, a role, or a token (`holders.py`).
* Several requests, the object's *routes*, can have the effect in question (`objects/routes.py`). A segment `ANY` in a route
  is *open*: the question does not determine it.
* A `Judge` decides one request for any holder (`decisions.py`).
* A `Reader` reads one namespace with the client's permissions, and collects notes and caveats for the response (`reader.py`).

Each holder in the object's namespace and in those above it is judged for the routes. Unless all routes are denied, the holder
gets a row, for the route with its widest access.
"""

from collections.abc import AsyncIterator, Iterable, Iterator
from heapq import heappop, heappush
from typing import Any, Final, NamedTuple

from msgspec import Raw, structs

from conclave.core.request.outcomes import json_text
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.names import ROOT
from conclave.system.access.decisions import Judge, rank_of, result_of
from conclave.system.access.holders import Holder, holders, way
from conclave.system.access.objects.routes import ANY, Object
from conclave.system.access.paths import Resolved
from conclave.system.access.patterns import overlap, pattern_of
from conclave.system.access.policies.explain import Explanation
from conclave.system.access.reader import PIECE, Reader

_ORDER: Final = ("user", "role", "token", "entity", "token role", "auth method", "directory group", "group")
"""The order of the rows, by the kind of their holders."""
_SORTED_AT_ONCE: Final = 1024
NAMES_MAX: Final = 32
"""Limit of the names that are tried for an open segment, such as a certificate's issuer. Each is judged for each holder."""
QUICK_MAX: Final = 300
"""Entities or tokens of a namespace that are judged in about a tenth of a second."""


class _Access(NamedTuple):
    """The decision on one request of a holder."""

    route: Resolved
    explanation: Explanation


class _EncodedRows:
    """The rows of a response, each encoded and put into a heap when it is added.

    Sorting or encoding all of them at the end would block the event loop.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[str, int, bytes]] = []  # The number keeps rows with equal keys in their order.

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, sort_key: str, row: dict[str, Any]) -> None:
        heappush(self._heap, (sort_key, len(self._heap), json_text(row)))

    def take_first(self, count: int) -> Iterator[bytes]:
        for _ in range(count):
            _key, _number, encoded = heappop(self._heap)
            yield encoded


async def is_quick(reader: Reader, asked: Object) -> bool:
    """Tell whether so few entities and tokens exist that a web page can include the response before anybody asks for it."""
    async for there in (await reader.at(asked.request.view)).upwards():
        for records in (there.ids("entity", "entities"), there.tokens()):
            count = 0
            async for _ in records:
                count += 1
                if count > QUICK_MAX:
                    return False
    return True


async def who_can(reader: Reader, asked: Object, limit: int) -> Raw:
    """Return the data of the response, as JSON. `limit` is the most rows; 0 for no limit."""
    request = asked.request
    # `asked.routes` is empty if no route serves the path. The request is then judged as it was asked.
    routes = asked.routes or [request]
    is_named = False  # whether a deciding rule spells out the object's name
    rows = _EncodedRows()
    async for there in (await reader.at(request.view)).upwards():
        async for holder, (route, found) in _with_access(reader, there, routes):
            if any(not rule.path.endswith(("*", "+")) for rule in found.deciding):
                is_named = True
            # Rows are ordered by kind, name, namespace and path. The keys compare as text, so the kind must be one digit.
            sort_key = f"{_ORDER.index(holder.kind)}{holder.name}\0{there.view.namespace.path}\0{holder.path}"
            rows.add(sort_key, _row(holder, found) | {"request": _spelt(route)})
    # `exists` is None if it is unknown whether the object exists, or if the client may not know. If only wildcards have
    # decided, a misspelt name would give the same rows.
    if asked.exists is None and asked.routes and not is_named:
        reader.note(f"No rule names {request.path!r}, and it is not checked that it exists. Check its spelling.")
    count = min(limit or len(rows), len(rows))
    if count < len(rows):
        reader.note(f"Only the first {count} of {len(rows)} holders are shown.")
    text = await _start_of_response(rows.take_first(count))
    checked = judged_routes(request, routes)
    others = {**reader.remarks, "checked": checked, "path": request.path, "operation": request.operation.value}
    text += b"," + json_text(others).removeprefix(b"{")  # These fields continue and close the open object.
    return Raw(text)


async def _with_access(reader: Reader, there: Reader, routes: list[Resolved]) -> AsyncIterator[tuple[Holder, _Access]]:
    """Yield each holder in the namespace of `there` that is not denied, with the request that has its widest access.

    A holder's caveat goes to `reader`, if one of the holder's rules could allow a request.
    """
    # `reader` is that of the client's request. `there` reads the object's namespace, or one above it.
    judges = [(each, Judge(there, each)) async for each in _requests(there, routes)]
    async for holder in holders(there):
        candidates = [(route, judge) for route, judge in judges if _may_grant(judge, holder, route)]
        if holder.caveat and candidates:
            reader.caveat(holder.caveat)
        # If no rule could allow any request, the first one is still judged: the policy `root` allows without rules.
        access = _widest(candidates or judges[:1], holder)
        if result_of(access.explanation) != "deny":
            yield holder, access


async def _start_of_response(rows: Iterable[bytes]) -> bytearray:
    """Return an open JSON object with the field `holders`."""
    text = bytearray(b'{"holders":[')
    separator = b""
    async for row in cooperatively(rows, _SORTED_AT_ONCE):
        text += separator + row
        separator = b","
    text += b"]"
    return text


def judged_routes(request: Resolved, routes: list[Resolved]) -> list[str]:
    """Return the sentences of the field `checked`."""
    sentences = []
    if request.correction:
        sentences.append(f"{request.correction}.")
    sentences.append(f"Judged: {', '.join(map(_spelt, routes))}.")
    return sentences


async def _requests(reader: Reader, routes: list[Resolved]) -> AsyncIterator[Resolved]:
    """Yield the routes, and for a route with an open segment, also a request for each name that a rule has there."""
    # For example, a rule for `pki/issuer/web/issue/*` does not cover all of the route `pki/issuer/+/issue/app`. So the
    # request `pki/issuer/web/issue/app` is judged, too. The first route is the request as it was asked, and stays as it is.
    for route in routes:
        yield route
        path = route.whole_path.removeprefix(reader.view.namespace.path)
        if route is routes[0] or ANY not in path.split("/"):
            continue
        named_paths = await _named_by_rules(reader, path)
        if len(named_paths) > NAMES_MAX:
            reader.note(f"The rules have too many names for {route.path}. Only the first {NAMES_MAX} are checked.")
        namespace_length = len(route.whole_path) - len(route.path)
        for named_path in named_paths[:NAMES_MAX]:
            whole_path = reader.view.namespace.path + named_path
            # The paths in `besides` have routes of their own, like `keys/import` for `keys/+`.
            if whole_path not in route.besides:
                yield structs.replace(route, path=whole_path[namespace_length:], whole_path=whole_path)


async def _named_by_rules(reader: Reader, pattern: str) -> list[str]:
    """Return the narrower paths that rules have within a pattern, sorted."""
    paths = set[str]()
    async for policy in reader.policies():
        async for rule in cooperatively(policy.rules, PIECE):
            if common := overlap(pattern, rule.path):
                paths.add(common)
    return sorted(paths - {pattern})


def _widest(judges: list[tuple[Resolved, Judge]], holder: Holder) -> _Access:
    """Return the first request with the widest access."""
    decided = []
    for route, judge in judges:
        found = judge.decide(holder)
        decided.append(_Access(route, found))
        if found.is_allowed:
            break
    return min(decided, key=lambda each: rank_of(each.explanation))


def _spelt(request: Resolved) -> str:
    return f"{request.operation.value} {pattern_of(request.path)}"


def _may_grant(judge: Judge, holder: Holder, request: Resolved) -> bool:
    """Whether a rule of the holder could allow the request, if its template had other values or no other rule overrode it."""
    # `narrowed` keeps only the rules that can cover the request's path.
    rules = (rule for policy in judge.policies_of(holder) for rule in judge.narrowed(policy).all_rules)
    return not holder.is_disabled and any(request.operation.value in rule.capabilities for rule in rules)


def _row(holder: Holder, found: Explanation) -> dict[str, Any]:
    login = holder.login
    # For each deciding policy, the description of the grant that it stands for; empty for an ordinary policy.
    grant_words = {rule.policy: rule.grant for rule in found.deciding}
    deciding = {name: sources for name, sources in holder.policies.items() if name in grant_words or name == ROOT}
    return {
        "name": holder.name,
        "kind": holder.kind,
        "login": login.spelling if login and login.kind != "auth method" else "",
        "namespace": holder.reader.view.namespace.path,
        "path": holder.path,
        "entity_id": holder.entity.id if holder.entity else "",
        "access": result_of(found),
        "through": [way(name, sources, grant_words.get(name, "")) for name, sources in deciding.items()],
        "accessors": list(holder.accessors),
    }

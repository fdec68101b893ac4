"""`@operation`, which declares a handler's path, fields and rules, and the patterns of paths.

The decorator checks its options, and attaches a `Declaration` for each operation to the function. `Engine` (`base.py`)
collects them when the class is defined.
"""

import functools
import inspect
import re
from collections.abc import Callable, Iterable
from typing import Any, Final, Literal

from msgspec import Struct

from conclave.sdk.engine.checks import check_route
from conclave.sdk.engine.spellings import Spelling
from conclave.sdk.engine.works import Works, fault_of
from conclave.sdk.messages import Operation

type AuthKind = Literal["", "new", "renewed"]


class Declaration(Struct, frozen=True):
    """The declaration of one operation of one path; `operation` explains the options."""

    pattern: str
    operation: Operation
    # A generated handler, such as `Collection.lister`, has no name yet. `Engine` fills in the name of its attribute.
    handler_name: str = ""
    fields: type[Struct] | None = None  # the fields of the body or query; None if there are none
    writes: bool = False  # runs on the leader, may change state
    only_creates: bool = False  # changes nothing if `Engine.exists` returns True
    authenticated: bool = True
    is_granted: bool = False  # every valid token may use it, unless a rule denies that
    sudo: bool = False
    while_sealed: bool = False  # also available on a sealed or detached node; the addressed node always handles it
    before_init: str = ""  # the handler on a node without any state; it needs no token
    is_local: bool = False  # about the addressed node: never forwarded
    needs_quorum: bool = True
    applies_locally: bool = False
    returns_auth: AuthKind = ""
    body_bytes_max: int = 0  # limit of the body's size; 0: depends on the fields
    audited_in_clear: tuple[str, ...] = ()  # fields of the response that audit devices do not hash
    summary: str = ""
    person_seconds: int = 0  # how long it may wait for a person
    counts_uses: bool = False
    invalidated_by: tuple[str, ...] = ()
    calls_outside: bool = False
    spellings: tuple[tuple[str, Spelling], ...] = ()  # by placeholder; `Engine` adds those that it lists
    storage_bound: str = ""
    works: Works = Works.IN_ROOT
    is_repeatable: bool = False


_DECLARATIONS: Final = "__conclave_operations__"
"""The attribute of a handler with the list of its declarations."""
PLACEHOLDER: Final = re.compile(r"\{(\w+)(\.\.\.)?\}")
"""Matches `{name}` and `{path...}`. Its groups are the name, and the dots if there are any."""


def operation[Handler: Callable[..., Any]](
    pattern: str,
    *,
    read: type[Struct] | bool = False,
    update: type[Struct] | bool = False,
    patch: type[Struct] | bool = False,
    delete: type[Struct] | bool = False,
    list: type[Struct] | bool = False,  # noqa: A002  (Vault's name of the operation)
    scan: type[Struct] | bool = False,
    writes: bool | None = None,
    only_creates: bool = False,
    authenticated: bool = True,
    is_granted: bool = False,
    sudo: bool = False,
    while_sealed: bool = False,
    before_init: str = "",
    is_local: bool = False,
    needs_quorum: bool = True,
    applies_locally: bool = False,
    returns_auth: AuthKind = "",
    body_bytes_max: int = 0,
    audited_in_clear: tuple[str, ...] = (),
    person_seconds: int = 0,
    calls_outside: bool = False,
    counts_uses: bool = False,
    invalidated_by: tuple[str, ...] = (),
    storage_bound: str = "",
    works: Works = Works.IN_ROOT,
    is_repeatable: bool = False,
) -> Callable[[Handler], Handler]:
    """Declare a method as the handler of one or more operations of a path.

    Args:
        pattern: "keys/{name}": `{name}` is one segment without a slash; `{path...}` is the rest, including slashes, and may
            be empty only for LIST.
        read: True, or the Struct with the fields; the handler gets it as the keyword argument `body`. The fields come from
            the query for read, delete, list and scan, from the body for the others.
        update: as for `read`.
        patch: as for `read`.
        delete: as for `read`.
        list: as for `read`.
        scan: as for `read`.
        writes: whether it can change state, and so runs on the leader; by default True for all but read, list and scan.
        only_creates: it changes state only to create the named record; if `Engine.exists` returns True, any node serves it
            like a read.
        authenticated: False for the few paths that need no token.
        is_granted: whether a token needs no rule for it. `deny` and the conditions of a matching rule still apply.
        sudo: whether the policy must also grant `sudo`.
        while_sealed: whether a sealed node serves it, too.
        before_init: the name of another method, which serves it without a token on a node that has no state yet.
        is_local: whether it concerns the addressed node (seal, health), so that it is never forwarded.
        needs_quorum: False if a node that is cut off serves this local operation from its last known state.
        applies_locally: whether a standby applies this write before it responds. That is for settings that a node uses
            without a read barrier.
        returns_auth: whether its `Response.auth` is a new or a renewed token, for the counts of tokens and clients. Logins
            are counted without this.
        body_bytes_max: the limit of the body's size. A standby rejects larger ones instead of forwarding them.
        audited_in_clear: the fields of its response, or of an error's `data`, that audit devices do not hash, in addition to
            the mount's `audit_non_hmac_response_keys`. They must never contain a secret.
        person_seconds: how long a login may wait for a person. The time limit of its coroutine is at least this long.
        calls_outside: whether it waits for an external system, although its engine lacks `Engine.calls_outside`.
        counts_uses: whether this local operation accepts a token with a use limit. Counting a use is a write, so the request
            then runs on the leader first.
        invalidated_by: the types of the events that outdate its response. A proxy can cache the response if its token may
            subscribe to all these events.
        storage_bound: for an operation that needs no token and returns none, but writes. Anybody could fill the storage
            with it, so this text says what it stores, and what limits that.
        works: where else a route of `sys/` works, such as in namespaces or on a secondary.
        is_repeatable: whether a read without a query depends only on its path, its mount and the records that it gets; not on
            the client. The server may then repeat a response of `raw_json`, unless that has `depends_on_time`.

    Raises:
        TypeError: the method does not match the declaration.
    """

    def declare(handler: Handler) -> Handler:
        summary = (handler.__doc__ or "").strip().partition("\n")[0]
        chosen = {
            Operation.READ: read,
            Operation.UPDATE: update,
            Operation.PATCH: patch,
            Operation.DELETE: delete,
            Operation.LIST: list,
            Operation.SCAN: scan,
        }
        for kind, fields in chosen.items():
            if fields is False:
                continue
            writes_by_default = kind is not Operation.READ and not kind.is_listing
            declared = Declaration(
                pattern=pattern,
                operation=kind,
                handler_name=handler.__name__,
                fields=None if fields is True else fields,
                writes=writes_by_default if writes is None else writes,
                only_creates=only_creates,
                authenticated=authenticated,
                is_granted=is_granted,
                sudo=sudo,
                while_sealed=while_sealed,
                before_init=before_init,
                is_local=is_local,
                needs_quorum=needs_quorum,
                applies_locally=applies_locally,
                returns_auth=returns_auth,
                body_bytes_max=body_bytes_max,
                audited_in_clear=audited_in_clear,
                summary=summary,
                person_seconds=person_seconds,
                calls_outside=calls_outside,
                counts_uses=counts_uses,
                invalidated_by=invalidated_by,
                storage_bound=storage_bound,
                works=works,
                is_repeatable=is_repeatable,
            )
            _check(declared, handler)
            with_declarations(handler, declared)
        return handler

    return declare


def with_declarations[Handler: Callable[..., Any]](handler: Handler, *declarations: Declaration) -> Handler:
    """Mark a function as the handler of these operations, and return it."""
    handler.__dict__.setdefault(_DECLARATIONS, []).extend(declarations)
    return handler


def _check(declared: Declaration, handler: Callable[..., Any]) -> None:
    """Reject a declaration that would fail at its first request."""
    where = f"{handler.__qualname__}, {declared.operation.value} of {declared.pattern!r}"
    if inspect.iscoroutinefunction(handler):
        _check_coroutine(declared, where)
    _check_options(declared, where)
    placeholders = [name for name, _ in PLACEHOLDER.findall(declared.pattern)]
    check_route(where, handler, placeholders, declared.operation, declared.fields)


def _check_coroutine(declared: Declaration, where: str) -> None:
    if not (declared.writes or declared.is_local or declared.while_sealed):
        raise TypeError(f"{where}: a coroutine function runs on the leader and needs writes=True")
    if declared.only_creates:
        raise TypeError(f"{where}: a coroutine function cannot have only_creates=True")
    if declared.is_local and not (declared.authenticated or declared.while_sealed):
        raise TypeError(f"{where}: a coroutine function about one node needs a token, or while_sealed=True")


def _check_options(declared: Declaration, where: str) -> None:
    """Reject options that contradict each other."""
    # `person_seconds` extends a coroutine's time limit. An operation with a token can create a lease, and the rollback of an
    # unfinished lease relies on the usual limit.
    if declared.person_seconds and declared.authenticated:
        raise TypeError(f"{where}: only an operation without a token can have person_seconds")
    if declared.storage_bound and (declared.authenticated or not declared.writes):
        raise TypeError(f"{where}: only an operation that writes without a token can have storage_bound")
    if declared.is_repeatable and (declared.operation is not Operation.READ or declared.writes):
        raise TypeError(f"{where}: only a read that does not write can have is_repeatable")
    if declared.works:
        fault = fault_of(
            declared.works, declared.pattern, is_local=declared.is_local, authenticated=declared.authenticated
        )
        if fault:
            raise TypeError(f"{where}: {fault}")


class Match(Struct, frozen=True):
    """A matching declaration, and the values of its placeholders."""

    declaration: Declaration
    arguments: dict[str, str]


def declared_on(member: object) -> Iterable[Declaration]:
    """Return the declarations of a member of a class; none unless it is a handler."""
    return getattr(member, _DECLARATIONS, ())


def shape_of(pattern: str) -> str:
    """Return a pattern without the names of its placeholders: "role/{}" or "users/{...}"."""
    return PLACEHOLDER.sub(r"{\2}", pattern)


def shapes_of(pattern: str) -> dict[str, str]:
    """Return, for each placeholder, the shape of the pattern up to it.

    For "role/{name}/id/{id}", that is {"name": "role/{}", "id": "role/{}/id/{}"}.
    """
    return {found[1]: shape_of(pattern[: found.end()]) for found in PLACEHOLDER.finditer(pattern)}


def generality(pattern: str) -> tuple[int, int, str]:
    """Return a sort key that puts the patterns with the most literal characters first."""
    literal_characters = len(PLACEHOLDER.sub("", pattern))
    rest_placeholders = pattern.count("...}")
    return -literal_characters, rest_placeholders, pattern


@functools.cache
def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Return the regular expression of a pattern, with a named group for each placeholder."""
    # `split` returns the literal start, and then three items for each placeholder: its name, its dots or None, and the
    # literal text after it. "keys/{name}/config" gives ["keys/", "name", None, "/config"].
    parts = PLACEHOLDER.split(pattern)
    expression = re.escape(parts[0])
    for name, rest, literal in zip(parts[1::3], parts[2::3], parts[3::3], strict=True):
        expression += f"(?P<{name}>{'.*' if rest else '[^/]+'})" + re.escape(literal)
    return re.compile(expression, re.DOTALL)

"""The base class of secrets engines and auth methods: their routes, and the methods that the core calls.

`Engine` has three parts, in this order:

1. Class attributes, by which an engine opts in to features of the core, such as search or reports. Only `type` is required.
2. Routing. `@operation` (`declarations.py`) gives a handler a *pattern*, such as "keys/{name}", where `{name}` is a
   *placeholder*. When a subclass is defined, its declarations are collected and checked. `match` then finds a path's handler.
3. Hooks that the core calls, such as `end_lease`. An engine overrides those that it needs.

A *task* is work that a mount has scheduled for a later time with `MountContext.schedule`.
"""

import builtins
from collections.abc import Awaitable, Collection, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, ClassVar

from msgspec import structs

from conclave.cluster.features import Feature
from conclave.sdk.engine.checks import check_method
from conclave.sdk.engine.contexts import Context, HeldLease, JobResult, MountContext
from conclave.sdk.engine.declarations import (
    Declaration,
    Match,
    compile_pattern,
    declared_on,
    generality,
    shape_of,
    shapes_of,
)
from conclave.sdk.engine.levels import Grantable
from conclave.sdk.engine.previews import IncludedWrite, Preview, Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import Reported
from conclave.sdk.engine.responses import IssuedToken, Renewal
from conclave.sdk.engine.restores import Compared
from conclave.sdk.engine.risks import Reviewed
from conclave.sdk.engine.spellings import Spelling
from conclave.sdk.engine.storage import Storage
from conclave.sdk.errors import InvalidRequest, unsupported_operation
from conclave.sdk.messages import Lease, Operation
from conclave.sdk.registry import load_modules
from conclave.sdk.search import Searchable, Summary
lazy from conclave.sdk.jwt import PublicKey

_Route = tuple[str, str, dict[Operation, Declaration]]
"""The literal start of a pattern, the pattern, and its declarations."""


class Engine:
    """A secrets engine or auth method; all its state is in `ctx.storage`."""

    type: ClassVar[str]
    importer: ClassVar[str] = ""
    """Its `sdk.importing.Importer`, as "module:Class"; only an import loads it. Without one, its mounts are left out."""
    feature: ClassVar[Feature | None] = None
    """What every member of the cluster needs before it can be mounted."""
    swept: ClassVar[str] = ""
    """A directory of its storage ("secret/") with records that expire; empty for none. It then implements `sweep`."""
    clock_task: ClassVar[str] = ""
    """A task that is scheduled in each mount after the wall clock was set, a restore or an upgrade; empty for none."""
    searchable: ClassVar[Searchable | None] = None
    """How `sys/search` finds its secrets; None if it does not. It then implements `summarize`."""
    reviewed: ClassVar[tuple[Reviewed, ...]] = ()
    """Its objects that can have unsafe settings, for reports; see `risks.py`."""
    reported: ClassVar[tuple[Reported, ...]] = ()
    """Its secrets, roles and certificates, for `sys/reports`."""
    compared: ClassVar[tuple[Compared, ...]] = ()
    """Its records of credentials, keys and revocations. A restore reports those that it sets back; see `restores.py`."""
    grantable: ClassVar[Sequence[Grantable]] = ()
    """Its secrets, roles or keys, with the levels that `access grant` offers for them."""
    costly: ClassVar[frozenset[str]] = frozenset()
    """The names of writing handlers that compute for much longer than a read takes; see `core/request/pacing.py`."""
    preparable: ClassVar[frozenset[str]] = frozenset()
    """The names of writing handlers that a worker or a standby may execute. They must have no effect outside their
    transaction, because they run a second time on the leader if a record that they have read changes before the commit.
    A built-in auth method may also name `renewal`."""
    calls_outside: ClassVar[bool] = False
    """Whether it works with external systems. Its coroutines then end by the request's deadline. If a mount with
    pending work in such a system is disabled, its records are kept until that is done.

    A restore calls `end_lease` for each lease that it drops, on a copy of the mount from before the restore. The setting
    `pause_jobs` stops the engine's jobs, its lease renewals, and its writing coroutines other than logins. A primary also
    pauses these while another cluster may have been promoted."""
    only_reads_outside: ClassVar[bool] = False
    """With `calls_outside`: whether it changes nothing there. Its coroutines then always run, and only `pause_jobs` stops
    its jobs."""
    libraries: ClassVar[tuple[str, ...] | None] = None
    """The modules that its writes and jobs import lazily. None means `connectors.http_pool` with `calls_outside`, and
    otherwise none. A main process imports them when it loads the mount, but a worker does not. So a module that reads or
    `preparable` handlers need must be imported at the top of the file instead."""
    has_roles: ClassVar[bool] = False
    """Whether its logins have roles, which quotas can name. It then implements `login_role` and sets `Login.role`."""
    reads_certificates: ClassVar[bool] = False
    """Whether it needs `Request.client_certificates`. Listeners provide them while such an engine is mounted."""
    has_lockout: ClassVar[bool] = False
    """Whether failed logins lock a user of this auth method: true if it implements `login_alias`."""
    names_ignore_case: ClassVar[bool] = False
    """Whether names that differ only in case are one account or group for this auth method, and so one alias.
    Set it only if "Kate" and "kate" cannot be two accounts. Without it, aliases compare exactly, except for e-mail
    addresses; see `SubjectLogin`."""
    plugins: ClassVar[Collection[str]] = ()
    """The names of its database plugins. It then implements `reload_plugin`."""
    sets_any_header: ClassVar[bool] = False
    """Whether its responses may have headers that the mount's `allowed_response_headers` does not list."""
    prefers_specific_patterns: ClassVar[bool] = False
    """Whether the matching pattern with the most literal characters applies, instead of the first in the source."""
    unlisted: ClassVar[tuple[str, ...]] = ()
    """The starts of patterns that the web interface does not offer: those for machines, or with pages elsewhere."""
    snapshot_reads: ClassVar[tuple[str, ...]] = ()
    """The patterns whose reads and lists also work in a loaded snapshot; `*` stands for any rest. Their handlers must only
    show records: they generate nothing, and call no external system."""
    recoverable: ClassVar[tuple[Recoverable, ...]] = ()
    """Its roles, which can be read and listed in a loaded snapshot, and *recovered*: copied from there to the live state.
    An auth method can be recovered as a whole only if it declares some; `calls_outside` does not prevent that. It must then
    list its revocable credentials in `leased`, or invalidate them in `after_recovery`."""
    leased: ClassVar[tuple[str, ...]] = ()
    """Directories of its storage with records of leases, or revocable credentials. A recovered mount does not get them.
    It gets all other records and its tasks, under a new uuid. A secrets engine with `calls_outside` cannot be recovered."""
    spellings: ClassVar[Sequence[Spelling]] = ()
    """The placeholders that have several spellings of one name. Entries of base classes apply, too."""
    same_routes: ClassVar[Sequence[tuple[str, ...]]] = ()
    """Groups of patterns that serve the same request, such as a group by its name and by its id. A *guard*, which is a rule
    that restricts, such as a `deny`, then holds at all of them (`core/context/equivalents.py`).

    A placeholder has the same name in each pattern. If a pattern lacks it, a field with the mark `in_path` can give it.
    A placeholder whose name starts with `_` does not name the object. Entries of base classes apply, too."""
    using_routes: ClassVar[Sequence[tuple[str, ...]]] = ()
    """The groups of `same_routes` that use their object without changing it. There, a read and an update are one request."""
    subjects: ClassVar[Sequence[Subject]] = ()
    """A policy can make a write wait for an approval. It then runs only if its object has not changed meanwhile. By default,
    that object is the records that a read of the same path uses. Declare the writes here that depend on other state. The
    first match applies."""
    transient_writes: ClassVar[tuple[str, ...]] = ()
    """The patterns whose writes only use the mount; `*` stands for any text. If the mount's deletion waits for an approval,
    such a write does not count as a change that stops it. The patterns of `subjects` with a role need no entry."""

    # `__init_subclass__` computes the following. The *literal start* of a pattern is its text before the first placeholder.
    same_route_starts: ClassVar[tuple[str, ...]] = ()
    """The literal starts of the patterns in `same_routes`, by which callers quickly rule out other paths."""
    _same_routes: ClassVar[list[tuple[str, str, tuple[str, ...]]]]
    """For each pattern in `same_routes`: its literal start, the pattern, and its group."""
    _routes: ClassVar[list[_Route]] = []
    """All routes, in the order in which they are tried. A pattern is compiled when a path first has its literal start."""
    _routes_by_initial: ClassVar[dict[str, list[_Route]]] = {"": []}
    """The routes that can match a path, by its first character; those without a literal start are in every list."""

    def __init_subclass__(cls) -> None:
        """Collect the declared operations, in the order of the source; the first matching pattern applies."""
        super().__init_subclass__()
        if cls.login_alias is not Engine.login_alias:
            cls.has_lockout = True
        routes = _declared_routes(cls)
        _check_methods(cls, routes)
        _check_works(cls, routes)
        _add_spellings(cls, routes)
        groups = cls.route_groups()
        cls._same_routes = [(_literal_start(pattern), pattern, group) for group in groups for pattern in group]
        cls.same_route_starts = tuple(start for start, _, _ in cls._same_routes)
        patterns = sorted(routes, key=generality) if cls.prefers_specific_patterns else routes
        cls._routes = [(_literal_start(pattern), pattern, routes[pattern]) for pattern in patterns]
        cls._routes_by_initial = _by_initial(cls._routes)

    @classmethod
    def handler_classes(cls) -> Sequence[builtins.type]:
        """Return the classes that define its handlers; an earlier one overrides a later one."""
        return cls.__mro__

    @classmethod
    def class_of_handler(cls, name: str) -> builtins.type:
        """Return the class that defines a handler; this one if none does."""
        return next((each for each in cls.handler_classes() if name in vars(each)), cls)

    def handler_named(self, name: str) -> Any:
        """Return the bound method for a `Declaration.handler_name`."""
        return getattr(self, name)

    @classmethod
    def declarations(cls) -> Iterator[Declaration]:
        """Yield every declared operation."""
        for _, _, by_operation in cls._routes:
            yield from by_operation.values()

    @classmethod
    def declarations_of(cls, path: str) -> list[Declaration]:
        """Return the declarations for a path relative to the mount, one per operation; the first matching pattern applies."""
        found: dict[Operation, Declaration] = {}
        for start, pattern, by_operation in cls._routes_by_initial.get(path[:1]) or cls._routes_by_initial[""]:
            if path.startswith(start) and compile_pattern(pattern).fullmatch(path):
                found = {**by_operation, **found}
        return list(found.values())

    @classmethod
    def match(cls, path: str, kind: Operation) -> Match | None:
        """Return the handler of `kind` for a path relative to the mount.

        None means that the engine has no such path; if only the operation is missing, this raises.

        Raises:
            UnsupportedOperation: the path does not support it.
        """
        has_path = False
        for start, pattern, by_operation in cls._routes_by_initial.get(path[:1]) or cls._routes_by_initial[""]:
            fits = compile_pattern(pattern).fullmatch(path) if path.startswith(start) else None
            if fits is None:
                continue
            declared = by_operation.get(kind)
            if declared is not None:
                return Match(declared, fits.groupdict())
            has_path = True
        if has_path:
            raise unsupported_operation()
        return None

    @classmethod
    def only_uses(cls, pattern: str) -> bool:
        """Tell whether a write to a pattern uses the mount or an object without changing it; see `transient_writes`."""
        patterns = (*cls.transient_writes, *(each.pattern for each in cls.subjects if each.role))
        return any(fnmatchcase(pattern, each) for each in patterns)

    @classmethod
    def route_groups(cls) -> list[tuple[str, ...]]:
        """Return its `same_routes`, and those of its base classes."""
        return [group for base in cls.__mro__ for group in vars(base).get("same_routes", ())]

    @classmethod
    def same_routes_of(cls, path: str) -> tuple[str, dict[str, str], tuple[str, ...]] | None:
        """Return the first pattern in `same_routes` that matches a path, the values of its placeholders, and its group."""
        for start, pattern, group in cls._same_routes:
            if path.startswith(start) and (fits := compile_pattern(pattern).fullmatch(path)):
                return pattern, fits.groupdict(), group
        return None

    async def load_libraries(self, storage: Storage) -> None:
        """Import the `libraries` of a mount, off the event loop. Override it if they depend on the mount's records."""
        del storage
        usual = ("conclave.sdk.connectors.http_pool",) if self.calls_outside else ()
        await load_modules(*(usual if self.libraries is None else self.libraries))

    def other_names(self, ctx: MountContext, path: str, values: Mapping[str, str]) -> Iterable[Mapping[str, str]]:
        """Return other values of the placeholders that mean the same object, such as the id for a name.

        It is called for a path of `same_routes`, before the request is authorized.
        """
        del ctx, path, values
        return ()

    def included_write(self, ctx: Context, path: str) -> IncludedWrite | None:
        """Return the write at another route that `ctx.request` causes, if any. It is called like `other_names`."""
        del ctx, path
        return None

    def exists(self, ctx: Context, path: str) -> bool | None:
        """Tell whether a write to this path would update a record; None if create and update are the same."""
        del ctx, path
        return None

    def preview_change(self, ctx: Context, path: str) -> Preview | None:
        """Tell approvers what `ctx.request` would do to a secret, without doing it; None if it changes none.

        An approved request runs only at the same revision. Without a preview, see `subjects`.

        Raises:
            RequestError: the request is malformed, so it has no preview.
        """
        del ctx, path
        return None

    def unused_fields(self, ctx: Context, route: Match, body: Any) -> Iterable[str]:
        """Tell approvers which declared fields of a write are certain to have no effect. `body` is the handler's."""
        del ctx, route, body
        return ()

    def renewal(self, ctx: MountContext, token: IssuedToken) -> Renewal:
        """Decide, as an auth method, whether a token may be renewed, and return the role's current settings.

        May be a coroutine function, to call an external system.

        Raises:
            InvalidRequest: it may not; the message says why.
        """
        del ctx, token
        raise InvalidRequest("this auth type doesn't support renew")

    def end_lease(self, ctx: MountContext, lease: HeldLease) -> JobResult:
        """Revoke the secret of a lease; if it no longer exists, that counts as success.

        It is called again until it succeeds, and may be called for a lease without a secret. It may be a coroutine function,
        which may return a last step; its changes share the entry that removes the lease.

        Raises:
            Unavailable, OSError, TimeoutError: the external system is unreachable. Further work on the same target waits,
                and one call is retried every few seconds.
            RequestError: it rejected the call; operators see the message. This lease alone is retried, with backoff.
        """
        del ctx, lease
        return None

    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Extend the secret of a lease, and return `ctx.renewed(lease, …)`.

        Raises:
            RequestError: it cannot be extended.
        """
        return ctx.renewed(lease)

    def run_task(self, ctx: MountContext, task: str) -> JobResult:
        """Run a task scheduled with `MountContext.schedule`; return values and errors as for `end_lease`."""
        raise NotImplementedError(f"{type(self).__name__} has no tasks, but {ctx} scheduled {task}")

    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove a record below `swept` if it has expired. Called for each record, about once a minute."""
        raise NotImplementedError(f"{type(self).__name__} has no records to sweep at {storage}, {path}, {now_ns}")

    def summarize(self, storage: Storage, directory: str, path: str, record: bytes) -> Summary:
        """Return the searchable parts of the secret at a path, from its record in one of `searchable.directories`.

        It is called again whenever that record changes, on any node, so the result must change only with the record.
        """
        del storage, record
        raise NotImplementedError(f"{type(self).__name__} is not searchable, but has a record at {directory}{path}")

    def reload_plugin(self, ctx: MountContext, plugin: str) -> int | Awaitable[int]:
        """Reopen the connections that use one of `plugins`, and return their number; in one step, unless `async def`."""
        del ctx, plugin
        return 0

    def public_keys(self, ctx: Context) -> Sequence[PublicKey] | None:
        """Return the keys that verify the tokens that this mount signs; None if the engine publishes none.

        Other mounts of the namespace get them from `MountContext.public_keys_of`, without a policy.
        """
        del ctx
        return None

    def external_keys(self, storage: Storage) -> Iterable[str]:
        """Return the references of the external keys that a mount uses, which therefore cannot be deleted."""
        del storage
        return ()

    def take_over(self, ctx: MountContext) -> None:
        """Take over the storage of a mount from the engine's earlier version, in the step that changes the mount."""
        del ctx

    def after_recovery(self, ctx: MountContext) -> None:
        """Invalidate what must not work again in a recovered mount, in the step that enables it."""
        del ctx

    def login_alias(self, ctx: Context, path: str) -> str | None:
        """Return the user name in a login request to this path, for counting failures; empty if it is not a login.

        None exempts a login from the lockout, because credentials of its form cannot be guessed.
        """
        del ctx, path
        return ""

    def login_role(self, ctx: Context, path: str) -> str:
        """Return the role that a login request to this path names, for rate limits; empty if there is none.

        It is called on any node, before the credentials are checked.

        Raises:
            RequestError: the request is malformed.
        """
        del ctx, path
        return ""

    def knows_login(self, ctx: Context, alias: str) -> bool:
        """Tell whether a name returned by `login_alias` exists; only called for failed logins and locked names.

        Failures of unknown names are counted separately, so that a later user with the same name is not locked. If only a
        provider knows the users, raise `InvalidCredentials` with `user_exists` instead of implementing this.
        """
        del ctx, alias
        return True


def _check_methods(engine: type[Engine], routes: dict[str, dict[Operation, Declaration]]) -> None:
    """Check the signatures of the handlers that `@operation` has not checked, because they lack the decorator.

    These are overrides of an inherited handler, and the methods that `before_init` names.
    """
    for declared in (each for route in routes.values() for each in route.values()):
        for name in filter(None, (declared.handler_name, declared.before_init)):
            owner = engine.class_of_handler(name)
            if declared not in declared_on(getattr(owner, name, None)):
                where = f"{engine.__name__}.{name}, {declared.operation.value} of {declared.pattern!r}"
                given = list(shapes_of(declared.pattern))  # the names of the placeholders
                if declared.fields is not None:
                    given.append("body")
                check_method(where, owner, name, given)


def _check_works(engine: type[Engine], routes: dict[str, dict[Operation, Declaration]]) -> None:
    """Reject `@operation(works=…)` in any engine but that of `sys/`, because it would have no effect there."""
    placed = [pattern for pattern, route in routes.items() if any(declared.works for declared in route.values())]
    if placed and getattr(engine, "type", "") != "system":
        raise TypeError(f"{engine.__name__}, {placed[0]!r}: only a route of sys/ can have works")


def _declared_routes(engine: type[Engine]) -> dict[str, dict[Operation, Declaration]]:
    """Return the declarations by pattern and operation. Those of a subclass replace those of its bases."""
    routes: dict[str, dict[Operation, Declaration]] = {}
    for base in reversed(engine.handler_classes()):
        for name, member in vars(base).items():
            for declared in declared_on(member):
                named = declared if declared.handler_name else structs.replace(declared, handler_name=name)
                routes.setdefault(declared.pattern, {})[declared.operation] = named
    return routes


def _literal_start(pattern: str) -> str:
    """Return a pattern up to its first placeholder."""
    return pattern.partition("{")[0]


def _by_initial(routes: Sequence[_Route]) -> dict[str, list[_Route]]:
    """Return the routes that can match a path, by the path's first character.

    A pattern that starts with a placeholder can match any path, so it is in each list. The list for "" has only those.
    """
    initials = {"", *(start[:1] for start, _, _ in routes)}
    by_initial: dict[str, list[_Route]] = {initial: [] for initial in initials}
    for route in routes:
        start, _, _ = route
        if start:
            by_initial[start[0]].append(route)
        else:
            for candidates in by_initial.values():
                candidates.append(route)
    return by_initial


def _add_spellings(engine: type[Engine], routes: dict[str, dict[Operation, Declaration]]) -> None:
    """Give each route the spellings that the engine, or one of its `Collection`s, declares for the start of its pattern.

    Starts are compared by their *shape*, which omits the names of placeholders. So a spelling for "role/{name}" also applies
    to "role/{role}/secret-id".

    Raises:
        TypeError: one of the engine's own `spellings` is the start of no pattern.
    """
    by_shape = {shape_of(each.start): each for each in _all_spellings(engine, routes)}
    known_shapes = {shape for pattern in routes for shape in shapes_of(pattern).values()}
    for spelling in vars(engine).get("spellings", ()):
        if shape_of(spelling.start) not in known_shapes:
            raise TypeError(
                f"{engine.__name__}.spellings: {spelling.start!r} must be the start of a pattern, up to a placeholder"
            )
    for pattern, by_operation in routes.items():
        spellings = tuple((name, by_shape[shape]) for name, shape in shapes_of(pattern).items() if shape in by_shape)
        if spellings:
            routes[pattern] = {kind: structs.replace(each, spellings=spellings) for kind, each in by_operation.items()}


def _all_spellings(engine: type[Engine], routes: dict[str, dict[Operation, Declaration]]) -> Iterator[Spelling]:
    """Yield the spellings of the declarations, of the base classes, and of the engine. A later one takes precedence."""
    for by_operation in routes.values():
        for declared in by_operation.values():
            for _, spelling in declared.spellings:
                yield spelling
    for base in reversed(engine.__mro__):
        yield from vars(base).get("spellings", ())

"""The engine contract: the declaration of a secrets engine or auth method, and the interface that it may use.

An engine is a class with a `type` and methods marked by `@operation`. Routing, validation, existence (create or update),
sudo, OpenAPI and help are all derived from the declaration.

    class Totp(Engine):
        type = "totp"

        @operation("keys/{name}", update=CreateKey)
        def create_key(self, ctx: Context, name: str, body: CreateKey) -> Response: ...

A local operation is an ordinary function. It runs on the event loop, for at most 5 ms, and is atomic: its changes through
`ctx.storage` become one log entry, or are dropped if it raises. An operation that waits for external systems is a coroutine
function. If only some requests take long (a batch of signatures), an ordinary function reads the necessary data, and returns
a coroutine for those requests.

A coroutine changes state in atomic steps, and returns the last one:

    @operation("creds/{role}", read=True, writes=True)
    async def create_credentials(self, ctx: Context, role: str) -> Step:
        user = new_user(ctx, role)
        await ctx.atomically(lambda step: note_intent(step, user))
        await create_in_database(user)
        return lambda step: keep(step, user)

The response of the last step is the response of the request. It is wrapped if the client requested that, and recorded
together with the changes of that step. So no client gets the response of an earlier step, whatever happens to the leader.

An engine that creates something in an external system (an account in a database) declares `calls_outside`, takes a
`MountContext`, and begins a lease before it creates anything. `end_lease` reverts that; the core calls it when the lease
expires or is revoked, and also if no client got the response.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from typing import Any, ClassVar, Final, Literal, Protocol, TypeAlias, TypeVar, overload

import msgspec
from msgspec import Struct

from conclave.cluster.features import Feature as Feature  # noqa: PLC0414  (part of the contract)
from conclave.sdk.errors import InvalidRequest, unsupported_operation
from conclave.sdk.jwt import PublicKey
from conclave.sdk.messages import AuditedHeader as AuditedHeader  # noqa: PLC0414  (part of the contract)
from conclave.sdk.messages import Auth as Auth  # noqa: PLC0414  (part of the contract)
from conclave.sdk.messages import Download as Download  # noqa: PLC0414  (part of the contract)
from conclave.sdk.messages import Lease as Lease  # noqa: PLC0414  (part of the contract)
from conclave.sdk.messages import Operation as Operation  # noqa: PLC0414  (part of the contract)
from conclave.sdk.messages import Request as Request  # noqa: PLC0414  (part of the contract)
from conclave.sdk.messages import WrapInfo as WrapInfo  # noqa: PLC0414  (part of the contract)
from conclave.sdk.search import Searchable, Summary

CALL_SECONDS_MAX: Final = 10
"""Time limit for an engine that calls external systems: slightly less than a standby waits for the leader."""

T = TypeVar("T")
S = TypeVar("S", bound=Struct)
R = TypeVar("R", bound="Resource")
Handler = TypeVar("Handler", bound=Callable[..., Any])
Step: TypeAlias = Callable[["MountContext"], "Response"]
"""One atomic step of a coroutine, with a new context for the latest state."""


class HeldLease(Struct, frozen=True):
    """A lease of an engine that must be revoked or renewed."""

    id: str
    issued_ns: int
    expires_ns: int
    data: bytes
    target: str = ""
    increment_seconds: int = 0  # the requested increment of a renewal; 0: none

    def read(self, as_type: type[T]) -> T:
        """Return the data that the engine stored at the beginning of the lease."""
        return msgspec.msgpack.decode(self.data, type=as_type)


class TokenParameters(Struct, frozen=True, array_like=True):
    """The settings of an auth method's role for its tokens: Vault's `token_*` fields. 0 means not set."""

    policies: list[str] = []
    ttl_seconds: int = 0
    max_ttl_seconds: int = 0
    explicit_max_ttl_seconds: int = 0
    period_seconds: int = 0
    num_uses: int = 0
    bound_cidrs: list[str] = []
    no_default_policy: bool = False
    type: str = ""  # "service", "batch", "default-service", "default-batch"; "" and "default": the mount's setting
    strictly_binds_ip: bool = False  # its tokens can only be used from the login's address
    older_names: list[str] = []  # fields last written with an older name ("policies"), and also shown with it
    alias_metadata: dict[str, str] = {}  # the `custom_metadata` of an alias that a login creates


class ParametersWithGroups(TokenParameters, frozen=True):
    """The result of a renewal that has also read the user's groups again; see `Login.groups`."""

    groups: list[str] = []


class Login(Struct, frozen=True):
    """The result of an auth method's login: the identity, and the settings of the token, which the pipeline creates."""

    alias_name: str  # the user's name at this mount: finds or creates the entity
    display_name: str  # "bob"; the mount's name is added as a prefix
    parameters: TokenParameters
    metadata: dict[str, str] = {}
    is_renewable: bool = True
    confirm: Callable[[Storage], None] | None = None
    """Called in the step that creates the token: raises if the result of the login is no longer valid. A login that
    waits for a second factor fails if a record that this function reads is changed."""
    groups: Sequence[str] | None = None
    """The user's groups in the external system; None counts as none. The entity becomes a member of the external groups with
    these aliases at the mount, and leaves that mount's other groups. Each renewal repeats this with the same names."""
    alias_metadata: Mapping[str, str] | None = None
    """The metadata of the entity's alias, instead of `metadata`, which can differ between logins."""
    evidence: str = ""
    """Confidential data for the method, to repeat its checks when the token is renewed."""
    role: str = ""
    """The role that the user logged in with, for lease-count quotas."""


class IssuedToken(Struct, frozen=True):
    """A token of this auth method that is being renewed."""

    path: str  # of the login, below the mount: "login/bob"
    policies: Sequence[str]  # without those of its entity
    metadata: Mapping[str, str]  # from the login
    evidence: str = ""  # likewise


JobResult: TypeAlias = "Awaitable[Step | None] | None"
"""The result of an engine's work without a request: an ordinary function returns None, a coroutine may return a last step."""
Renewal: TypeAlias = "TokenParameters | Awaitable[TokenParameters | None] | None"
"""The new settings of a token, or a coroutine for them; None if the method cannot renew it."""


class Response(Struct):
    """A response. Without `data` and `auth`, it only means success."""

    data: Any = None  # JSON data; msgspec.Raw contains JSON text to send unchanged
    auth: Auth | None = None
    lease: Lease | None = None
    login: Login | None = None  # the result of an auth method's login; the pipeline converts it to `auth`
    wrap_info: WrapInfo | None = None
    warnings: list[str] = []
    is_bare: bool = False  # the body consists of `data` only, without the envelope (sys/health, sys/init …)
    is_doubled: bool = False  # each key of `data` is repeated at the top level (sys/mounts …)
    status: int = 0  # HTTP status; 0: 200, or 204 for an empty response
    raw: bytes | None = None  # the complete body (a certificate, a revocation list), with its content type
    content_type: str = ""
    download: Download | None = None  # a streamed body; only for operations about one node
    headers: Mapping[str, str] = {}  # additional headers by name; for engines, only those that the mount allows
    mount_type: str = ""  # of the mount that handled the request; the pipeline sets it


Later: TypeAlias = Coroutine[Any, Any, "Response"]
"""The response of a coroutine."""


class MountInfo(Struct, frozen=True):
    """The data of its mount that an engine may see."""

    path: str  # with a trailing slash: "secret/", "auth/approle/"
    accessor: str
    uuid: str
    options: Mapping[str, str]
    default_lease_ttl_seconds: int  # the effective ones: the mount's, or else the system's
    max_lease_ttl_seconds: int
    request_headers: frozenset[str] = frozenset()  # those passed to its engine, names in lower case
    response_headers: frozenset[str] = frozenset()  # those that its engine may set


class TokenView(Struct, frozen=True):
    """The data of the client's token that an engine may see."""

    accessor: str
    policies: Sequence[str]
    display_name: str
    entity_id: str
    is_root: bool


class Storage(Protocol):
    """A part of the encrypted tree: a mount's storage, or a directory in it."""

    @overload
    def get(self, path: str) -> bytes | None: ...
    @overload
    def get(self, path: str, as_type: type[T]) -> T | None: ...
    def recall(self, path: str, as_type: type[T]) -> T | None:
        """Return a record like `get`, but cached while it stays the same; the caller must not change it.

        With `bytes`, it is the raw record.

        For frequently read records that may stay in memory unencrypted: settings and keys, not clients' secrets.
        """

    def exists(self, path: str) -> bool:
        """Whether a record exists, without decrypting it; with a trailing slash, whether a directory has any content."""

    def put(self, path: str, value: bytes | Struct) -> None:
        """Store bytes, or a struct as msgpack."""

    def delete(self, path: str) -> bool:
        """Remove a record; return False if it does not exist."""

    def list(self, path: str = "", *, after: str = "", limit: int | None = None) -> list[str]:
        """Return the sorted names in a directory; sub-directories have a trailing slash."""


class Context(Protocol):
    """The complete interface of an operation; tests can pass a fake, and need no server."""

    @property
    def storage(self) -> Storage:
        """This mount's storage; read-only in an operation that does not write."""

    @property
    def request(self) -> Request:
        """The request."""

    @property
    def mount(self) -> MountInfo:
        """The engine's mount."""

    @property
    def token(self) -> TokenView | None:
        """The client's token; None in an unauthenticated operation."""

    @property
    def now_ns(self) -> int:
        """Nanoseconds since 1970; never goes back, even after a failover."""

    @property
    def cluster_version(self) -> int:
        """The lowest protocol version among the members of the cluster."""

    @property
    def is_upgraded(self) -> bool:
        """Whether every member runs this program's protocol. It is false during each upgrade; prefer `supports`."""

    def supports(self, feature: Feature) -> bool:
        """Tell whether every member of the cluster has a feature."""

    def require(self, feature: Feature, subject: str = "") -> None:
        """Raise `Unavailable` unless every member has a feature; `subject` replaces its name in the message."""

    def random(self, length: int) -> bytes:
        """Return this many bytes from the system's random source."""

    def warn(self, text: str) -> None:
        """Add a warning to the response."""

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Run a computation that takes longer than 5 ms (key generation, password hashing); only for coroutines.

        Namespaces and clients share the threads fairly. A check of a password raises `InvalidCredentials` within
        `work`, so that a burst of failed logins does not delay good ones.

        Raises:
            TooManyRequests: the request has no token, and too many such requests are waiting.
        """

    async def atomically(self, step: Step) -> Response:
        """Run one atomic step on the latest state, and return its response after the commit.

        A coroutine must use this for all changes before its last step, because changes through its own `storage` are lost.
        The token is checked again, because it may have expired or been revoked. The last step is returned instead.

        Raises:
            RequestError: the step rejected the request, or this node has lost leadership after an earlier step was committed.
        """


class Resource(Protocol):
    """A resource that stays open with its mount: a connection pool, an HTTP client."""

    async def aclose(self) -> None:
        """Close it; operations in progress may fail."""


class MountContext(Context, Protocol):
    """The interface for engines beyond storage: leases, scheduled tasks, open resources, external systems.

    `target` is the engine's name for an external system (a configured connection). If a target is unreachable, only its
    own work waits.
    """

    @property
    def headers(self) -> Mapping[str, Sequence[str]]:
        """The request headers that the mount passes on (`passthrough_request_headers`), names in lower case."""

    async def begin_lease(
        self,
        data: Struct,
        *,
        ttl_seconds: int = 0,
        max_ttl_seconds: int = 0,
        is_renewable: bool = True,
        target: str = "",
    ) -> Lease:
        """Begin a lease before creating anything in an external system; for coroutines.

        It is committed when this returns. The request's response must contain it (`Response.lease`); otherwise
        `Engine.end_lease` reverts whatever may have been created.

        Args:
            data: the data for `end_lease`. It is stored, so new fields go last, with defaults.
            ttl_seconds: its lifetime; 0: the mount's default.
            max_ttl_seconds: its maximum age with renewals; 0: the mount's maximum.
            is_renewable: whether it can be renewed.
            target: the external system, see above.

        Raises:
            InvalidRequest: this request is the token's last use.
        """

    def lease(
        self,
        data: Struct,
        *,
        ttl_seconds: int = 0,
        max_ttl_seconds: int = 0,
        is_renewable: bool = True,
        target: str = "",
    ) -> Lease:
        """Create a lease for something in the mount's storage, within this atomic step; arguments as for `begin_lease`."""

    def renewed(self, lease: HeldLease, *, ttl_seconds: int = 0, max_ttl_seconds: int = 0) -> Lease:
        """Return a lease after a renewal, as the result of `Engine.extend_lease`; arguments as for `begin_lease`.

        Raises:
            InvalidRequest: it has reached its maximum age.
        """

    def schedule(self, task: str, due_ns: int, *, target: str = "") -> None:
        """Schedule a task within this atomic step: `Engine.run_task` is called with its name at that time or soon after.

        A task that is already scheduled is moved. After its execution, it is no longer scheduled.
        """

    def unschedule(self, task: str) -> None:
        """Cancel a scheduled task."""

    def planned(self, task: str) -> int | None:
        """Return when a task is due; None if it is not scheduled."""

    def resource(self, name: str, settings: S, make: Callable[[S], R]) -> R:
        """Return a resource that stays open between requests, on the leader.

        `make` opens it at its first use. With other settings, the old resource is closed and a new one opened. All are closed
        when the mount is disabled or this node loses leadership.
        """

    async def call(self, work: Callable[[], T]) -> T:
        """Run a blocking call to an external system in a thread. Threads cannot be stopped, so it needs a timeout."""

    def fill_identity(self, text: str, forbidden: str = "") -> str | None:
        """Return a string with its `{{identity.…}}` templates filled for the client's entity; None if one has no value.

        Raises:
            InvalidRequest: a value contains one of the `forbidden` characters.
        """

    def public_keys_of(self, mount_path: str) -> Sequence[PublicKey] | None:
        """Return the `Engine.public_keys` of a secrets engine in this namespace; None if no such engine is at the path."""

    def password(self, policy: str = "") -> str:
        """Return a new password that follows a password policy; by default, 20 letters, digits and dashes.

        Raises:
            InvalidRequest: the policy does not exist.
        """


AuthKind: TypeAlias = Literal["", "new", "renewed"]


class Declaration(Struct, frozen=True):
    """The declaration of one operation of one path; `operation` explains the options."""

    pattern: str
    operation: Operation
    handler_name: str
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


_DECLARATIONS: Final = "__conclave_operations__"
PLACEHOLDER: Final = re.compile(r"\{(\w+)(\.\.\.)?\}")


def operation(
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
) -> Callable[[Handler], Handler]:
    """Declare a method as the handler of one or more operations of a path.

    Args:
        pattern: "keys/{name}": `{name}` is one segment without a slash; `{path...}` is the rest, including slashes, and may
            be empty only for LIST.
        read: True, or the Struct with the fields; the handler gets it as the keyword argument `body`. The fields come from
            the query for read, delete, list and scan, from the body for the others.
        update: likewise.
        patch: likewise.
        delete: likewise.
        list: likewise.
        scan: likewise.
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
            declared = Declaration(
                pattern=pattern,
                operation=kind,
                handler_name=handler.__name__,
                fields=None if fields is True else fields,
                writes=writes if writes is not None else kind is not Operation.READ and not kind.is_listing,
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
            )
            _check(declared, handler)
            handler.__dict__.setdefault(_DECLARATIONS, []).append(declared)
        return handler

    return declare


def _check(declared: Declaration, handler: Callable[..., Any]) -> None:
    """Reject a declaration that would fail at its first request."""
    where = f"{handler.__qualname__}, {declared.operation.value} of {declared.pattern!r}"
    if inspect.iscoroutinefunction(handler):
        if not (declared.writes or declared.is_local or declared.while_sealed):
            raise TypeError(f"{where}: a coroutine function runs on the leader and needs writes=True")
        if declared.only_creates:
            raise TypeError(f"{where}: a coroutine function cannot have only_creates=True")
        if declared.is_local and not (declared.authenticated or declared.while_sealed):
            raise TypeError(f"{where}: a coroutine function about one node needs a token, or while_sealed=True")
    given = {name for name, _ in PLACEHOLDER.findall(declared.pattern)}
    if declared.fields is not None:
        given.add("body")
    taken = list(inspect.signature(handler).parameters.values())[2:]  # after `self` and `ctx`
    needed = {each.name for each in taken if each.default is each.empty}
    if not needed <= given <= {each.name for each in taken}:
        raise TypeError(f"{where}: the method takes {sorted(needed)}, and is given {sorted(given)}")


class Match(Struct, frozen=True):
    """A matching declaration, and the values of its placeholders."""

    declaration: Declaration
    arguments: dict[str, str]


class Engine:
    """A secrets engine or auth method; all its state is in `ctx.storage`."""

    type: ClassVar[str]
    importer: ClassVar[str] = ""
    """Its `sdk.importing.Importer`, as "module:Class"; only an import loads it. Without one, its mounts are left out."""
    feature: ClassVar[Feature | None] = None
    """What every member of the cluster needs before it can be mounted."""
    swept: ClassVar[str] = ""
    """A directory of its storage ("secret/") with records that expire; empty for none."""
    searchable: ClassVar[Searchable | None] = None
    """How `sys/search` finds its secrets; None if it does not. It then implements `summarize`."""
    costly: ClassVar[frozenset[str]] = frozenset()
    """The names of writing handlers that compute for much longer than a read takes; see `core/request/pacing.py`."""
    preparable: ClassVar[frozenset[str]] = frozenset()
    """The names of writing handlers that a worker process may execute. They must have no effect outside their transaction,
    because they run a second time on the leader if a record that they have read changes before the commit."""
    calls_outside: ClassVar[bool] = False
    """Whether it works with external systems. Its coroutines then have a time limit of `CALL_SECONDS_MAX`. If a mount with
    pending work in such a system is disabled, its records are kept until that is done."""
    has_roles: ClassVar[bool] = False
    """Whether its logins have roles, which quotas can name. It then implements `login_role` and sets `Login.role`."""
    reads_certificates: ClassVar[bool] = False
    """Whether it needs `Request.client_certificates`. Listeners provide them while such an engine is mounted."""
    has_lockout: ClassVar[bool] = False
    """Whether failed logins lock a user of this auth method: true if it implements `login_alias`."""
    plugins: ClassVar[tuple[str, ...]] = ()
    """The names of its database plugins, for the catalog. It then implements `reload_plugin`."""
    sets_any_header: ClassVar[bool] = False
    """Whether its responses may have headers that the mount's `allowed_response_headers` does not list."""
    prefers_specific_patterns: ClassVar[bool] = False
    """Whether the matching pattern with the most literal characters applies, instead of the first in the source."""
    unlisted: ClassVar[tuple[str, ...]] = ()
    """The starts of patterns that the web interface does not offer: those for machines, or with pages elsewhere."""
    _routes: ClassVar[list[tuple[re.Pattern[str], dict[Operation, Declaration]]]]

    def __init_subclass__(cls) -> None:
        """Collect the declared operations, in the order of the source; the first matching pattern applies."""
        super().__init_subclass__()
        if cls.login_alias is not Engine.login_alias:
            cls.has_lockout = True
        routes: dict[str, dict[Operation, Declaration]] = {}
        for base in reversed(cls.__mro__):
            for member in vars(base).values():
                for declared in getattr(member, _DECLARATIONS, ()):
                    routes.setdefault(declared.pattern, {})[declared.operation] = declared
        patterns = sorted(routes, key=generality) if cls.prefers_specific_patterns else routes
        cls._routes = [(compile_pattern(pattern), routes[pattern]) for pattern in patterns]

    @classmethod
    def declarations(cls) -> Iterator[Declaration]:
        """Yield every declared operation."""
        for _, by_operation in cls._routes:
            yield from by_operation.values()

    @classmethod
    def declarations_of(cls, path: str) -> list[Declaration]:
        """Return the declarations for a path relative to the mount, one per operation; the first matching pattern applies."""
        found: dict[Operation, Declaration] = {}
        for pattern, by_operation in cls._routes:
            if pattern.fullmatch(path) is not None:
                found = {**by_operation, **found}
        return list(found.values())

    @classmethod
    def match(cls, path: str, kind: Operation) -> Match | None:
        """Return the handler of `kind` for a path relative to the mount.

        None means that the engine has no such path; if only the operation is missing, this raises.

        Raises:
            UnsupportedOperation: the path does not support it.
        """
        found = False
        for pattern, by_operation in cls._routes:
            fits = pattern.fullmatch(path)
            if fits is None:
                continue
            declared = by_operation.get(kind)
            if declared is not None:
                return Match(declared, fits.groupdict())
            found = True
        if found:
            raise unsupported_operation()
        return None

    def exists(self, ctx: Context, path: str) -> bool | None:
        """Tell whether a write to this path would update a record; None if create and update are the same."""
        del ctx, path
        return None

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
            Unavailable, OSError, TimeoutError: the external system is unreachable. Further work on the same target waits.
            RequestError: it rejected the call; operators see the message.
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

    def reload_plugin(self, ctx: MountContext, plugin: str) -> int:
        """Reopen the connections that use one of `plugins`, and return their number."""
        del ctx, plugin
        return 0

    def public_keys(self, ctx: Context) -> Sequence[PublicKey] | None:
        """Return the keys that verify the tokens that this mount signs; None if the engine publishes none.

        Other mounts of the namespace get them from `MountContext.public_keys_of`, without a policy.
        """
        del ctx
        return None

    def take_over(self, ctx: MountContext) -> None:
        """Take over the storage of a mount from the engine's earlier version, in the step that changes the mount."""
        del ctx

    def login_alias(self, ctx: Context, path: str) -> str:
        """Return the user name in a login request to this path, for counting failures; empty if it is not a login."""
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

        Failures of unknown names are counted separately, so that a later user with the same name is not locked.
        """
        del ctx, alias
        return True


def generality(pattern: str) -> tuple[int, int, str]:
    """Return a sort key that puts the patterns with the most literal characters first."""
    return -len(PLACEHOLDER.sub("", pattern)), pattern.count("...}"), pattern


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Return the regular expression of a pattern, with a named group for each placeholder."""
    parts = PLACEHOLDER.split(pattern)
    expression = re.escape(parts[0])
    for name, rest, literal in zip(parts[1::3], parts[2::3], parts[3::3], strict=True):
        expression += f"(?P<{name}>{'.*' if rest else '[^/]+'})" + re.escape(literal)
    return re.compile(expression, re.DOTALL)


def raw_json(text: bytes) -> msgspec.Raw:
    """Return JSON text as a value that is sent unchanged."""
    return msgspec.Raw(text)

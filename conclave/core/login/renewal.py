"""Renewal of tokens: their origin must confirm it, then a new expiry is calculated.

    made through `auth/token/`   its role must still exist; the role's present period and explicit maximum
                                 apply
    created by a login           the auth method confirms it (`Engine.renewal`): the user or role must still exist, and
                                 its present lifetimes and policies apply

Each renewal sets the entity's external groups at the token's mount again: to those that the method reports, or else to those
whose present aliases have the names from the login.

A method that asks an external system uses a coroutine; afterwards, the token is looked up again, because it may have
ended. The token's record contains all necessary data: the path of its login identifies the mount, and its metadata the
user or role.
Source: Vault's page "Tokens"; messages measured on a real server.
"""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeAlias, TypeVar, cast

from msgspec import structs

from conclave.core.context.mount_context import LeaderServices, MountTools
from conclave.core.context.system_context import VaultContext, rights_of
from conclave.core.identity.entities import Identities
from conclave.core.leases.revocation import renew_token, tokens_of
from conclave.core.login.issue import auth_of, kept_names
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import TOKEN_PATH, Mount
from conclave.core.state.view import AREA_IDENTITY, AREA_TOKENS, StateView
from conclave.core.tokens.roles import TokenRole
from conclave.core.tokens.store import FIRST_ROOT_PATH, USES_SPENT, TokenRecord
from conclave.core.tokens.ttl import least, lifetime
from conclave.sdk.engine import (
    Context,
    IssuedToken,
    MountInfo,
    ParametersWithGroups,
    Renewal,
    Request,
    Response,
    Step,
    Storage,
    TokenParameters,
    TokenView,
)
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.feature_gates import FeatureGates

T = TypeVar("T")
Confirmation: TypeAlias = Response | Coroutine[Any, Any, Step]
"""The return value of a handler: the response, or a coroutine with a last step."""


def renew(ctx: VaultContext, record: TokenRecord, text: str, increment_seconds: int) -> Confirmation:
    """Renew a token, if its origin confirms it.

    Args:
        ctx: of a request to the token method, in a transaction that writes.
        record: of a valid token.
        text: the token; empty if only its accessor is known.
        increment_seconds: the requested lifetime from now on; 0: the role's.

    Raises:
        InvalidRequest: it cannot be renewed.
    """
    if record.is_batch:
        raise InvalidRequest("batch tokens cannot be renewed")
    if record.num_uses == USES_SPENT:  # this is its last use
        raise InvalidRequest("token not found")
    if record.path == FIRST_ROOT_PATH:
        raise InvalidRequest("invalid lease ID")
    if not record.is_renewable:
        raise InvalidRequest("lease is not renewable")
    try:
        giver = _giver_of(ctx, record)
        said = _own_terms(ctx, record) if giver is None else giver.ask(record)
    except InvalidRequest as error:
        raise _rejected(error) from None
    if isinstance(said, Awaitable):
        return _renew_later(said, record, text, increment_seconds)
    return _prolonged(ctx, ctx.mount if giver is None else giver.mount, said, record, text, increment_seconds)


async def _renew_later(
    response: Awaitable[TokenParameters | None], record: TokenRecord, text: str, increment_seconds: int
) -> Step:
    try:
        said = await response
    except InvalidRequest as error:
        raise _rejected(error) from None

    def step(inner: Context) -> Response:
        vault = cast("VaultContext", inner)  # all contexts of the token method have this type
        tokens, storage = tokens_of(vault.view), vault.view.area(AREA_TOKENS)
        current = tokens.lookup_accessor(storage, record.accessor, vault.now_ns)
        if current is None:
            raise InvalidRequest("token not found")
        giver = _giver_of(vault, current)
        assert giver is not None, "only other auth methods use coroutines"
        return _prolonged(vault, giver.mount, said, current, text, increment_seconds)

    return step


def _prolonged(
    ctx: VaultContext,
    mount: MountInfo,
    said: TokenParameters | None,
    record: TokenRecord,
    text: str,
    increment_seconds: int,
) -> Response:
    if said is None:
        return Response()
    # That of a login is fixed, whatever the role's later changes; that of a token role follows the role.
    explicit_max = least(record.explicit_max_ttl_seconds, said.explicit_max_ttl_seconds if record.role else 0)
    left = lifetime(
        structs.replace(said, explicit_max_ttl_seconds=explicit_max),
        mount,
        created_ns=record.created_ns,
        now_ns=ctx.now_ns,
        increment_seconds=increment_seconds,
    )
    groups = _follow_groups(ctx, mount, said, record)
    renewed = renew_token(ctx.view, structs.replace(record, groups=groups), left.expires_ns)
    rights = rights_of(ctx.view, renewed.entity_id)
    return Response(auth=auth_of(renewed, text, left.ttl_seconds, rights), warnings=list(left.warnings))


def _follow_groups(ctx: VaultContext, mount: MountInfo, said: TokenParameters, record: TokenRecord) -> list[str] | None:
    """Set the external groups of a token's entity at its mount again, and return the names for the next renewal."""
    identities = Identities(ctx.view.area(AREA_IDENTITY), ctx.random, ctx.now_ns)
    entity = identities.resolve_entity(record.entity_id)
    if entity is None:
        return record.groups
    if entity.id != record.entity_id and not any(
        alias.mount_accessor == mount.accessor and record.entity_id in alias.merged_from_ids
        for alias in identities.aliases_of(entity)
    ):
        # A merge has dropped the alias of this login, so it does not speak for the remaining entity.
        identities.follow_groups(
            mount.accessor, entity.id, identities.group_names(mount.accessor, entity.id, ctx.now_ns)
        )
        return record.groups
    names = said.groups if isinstance(said, ParametersWithGroups) else record.groups
    if names is not None:
        return kept_names(identities.follow_groups(mount.accessor, entity.id, names))
    # The login's names are unknown, so it vouches for no new group, and for none whose alias has changed since.
    names = identities.group_names(mount.accessor, entity.id, record.created_ns)
    identities.follow_groups(mount.accessor, entity.id, names)
    return None


# -- the origin of a token --


def _own_terms(ctx: VaultContext, record: TokenRecord) -> TokenParameters:
    """Return the present settings of a token created through `auth/token/`."""
    if not record.role:
        return TokenParameters(ttl_seconds=record.last_ttl_seconds, period_seconds=record.period_seconds)
    role = ctx.storage.get(f"role/{record.role}", TokenRole)
    if role is None:
        raise InvalidRequest(f'original token role "{record.role}" could not be found, not renewing')
    return TokenParameters(
        ttl_seconds=record.last_ttl_seconds,
        explicit_max_ttl_seconds=role.explicit_max_ttl_seconds,
        period_seconds=role.period_seconds,
    )


def _rejected(error: InvalidRequest) -> InvalidRequest:
    """Return the rejection of a token's origin, in Vault's words."""
    return InvalidRequest(f"1 error occurred:\n\t* failed to renew entry: {', '.join(error.messages)}\n\n")


def _giver_of(ctx: VaultContext, record: TokenRecord) -> "_Giver | None":
    """Return the auth method of a token; None for the token method itself.

    Raises:
        InvalidRequest: it no longer exists.
    """
    mount = ctx.view.router.locate(record.path).mount
    if mount is None or not mount.is_auth:
        raise InvalidRequest("the auth method of this token no longer exists")
    return None if mount.path == TOKEN_PATH else _Giver(ctx, mount)


class _Giver(MountTools, FeatureGates):
    """The auth method of a token, and the context for its confirmation.

    That is the request's context, but with the mount and storage of the method.
    """

    __slots__ = ("_mount", "_outer")

    def __init__(self, outer: VaultContext, mount: Mount) -> None:
        self._outer = outer
        self._mount = mount

    def ask(self, record: TokenRecord) -> Renewal:
        """Return the token's present settings, or a coroutine for them; None if the method cannot renew it.

        Raises:
            InvalidRequest: the method rejected.
        """
        method = self._outer.view.methods.get(self._mount.engine_key)
        if method is None:
            raise InvalidRequest(f"no auth method of type {self._mount.type!r}")
        path = record.path.removeprefix(self._mount.path)
        return method.renewal(self, IssuedToken(path, record.policies, record.meta or {}, record.evidence))

    @property
    def storage(self) -> Storage:
        """The storage of the method's mount."""
        return self._outer.view.mount_storage(self._mount.uuid)

    @property
    def request(self) -> Request:
        """The request for the renewal."""
        return self._outer.request

    @property
    def mount(self) -> MountInfo:
        """The method's mount."""
        limits = self._outer.view.limits
        return self._mount.info(limits.default_lease_ttl_seconds, limits.max_lease_ttl_seconds)

    @property
    def token(self) -> TokenView | None:
        """The part of the data of the request's token that engines may see."""
        return self._outer.token

    @property
    def view(self) -> StateView:
        """The vault's records."""
        return self._outer.view

    @property
    def token_record(self) -> TokenRecord | None:
        """The record of the token of the request."""
        return self._outer.token_record

    @property
    def attempt(self) -> None:
        """None: a renewal does not begin leases."""
        return

    @property
    def location(self) -> Location:
        """The mount and path of the request."""
        return self._outer.location

    @property
    def leader_services(self) -> LeaderServices:
        """The node's resources and threads for engines."""
        return self._outer.leader_services

    @property
    def now_ns(self) -> int:
        """The request's time."""
        return self._outer.now_ns

    @property
    def cluster_version(self) -> int:
        """The lowest protocol version among the members."""
        return self._outer.cluster_version

    def random(self, length: int) -> bytes:
        """Return random bytes."""
        return self._outer.random(length)

    def warn(self, text: str) -> None:
        """Add a warning to the response."""
        self._outer.warn(text)

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Run a computation in a thread."""
        return await self._outer.in_thread(work)

    async def atomically(self, step: Step) -> Response:
        """Run a step on the storage of the method's mount."""
        return await self._outer.atomically(lambda inner: step(_Giver(cast("VaultContext", inner), self._mount)))

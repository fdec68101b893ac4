"""The context of the vault's own engines (`sys/`, `auth/token/`), which includes the vault's records.

It also provides the identity, the effective policies and the permissions of any token.
"""

from collections.abc import Iterable
from typing import Final, Protocol

from msgspec import Struct

from conclave.core.context.mount_context import Helper
from conclave.core.identity.entities import NOBODY, EntityRights, Identities
from conclave.core.identity.templates import ForbiddenValue, fill_all, person_of
from conclave.core.policy.acl import Acl, AclBelow
from conclave.core.policy.policies import Policy, PolicyStore, Rule
from conclave.core.routing.locations import Location
from conclave.core.routing.namespaces import Namespace
from conclave.core.state.view import AREA_IDENTITY, AREA_POLICIES, AREA_TOKENS, Services
from conclave.core.tokens.store import BarrierSealer, TokenRecord, Tokens
from conclave.formats.text import clean_value
from conclave.sdk.engine import MountContext, Response, Step
from conclave.sdk.errors import PermissionDenied, invalid_token
from conclave.sdk.fields.cidrs import contains

RESPONSE_WRAPPING: Final = "response-wrapping"
"""The policy of wrapping tokens. It has no document, cannot be changed, and no other token can have it."""
_WRAPPING_POLICY: Final = Policy(
    RESPONSE_WRAPPING,
    (
        Rule("cubbyhole/response", frozenset({"create", "read"})),
        Rule("sys/wrapping/unwrap", frozenset({"update"})),
        Rule("sys/wrapping/rewrap", frozenset({"update"})),
    ),
)


class VaultContext(MountContext, Protocol):
    """A context with the vault's records, within the request's transaction."""

    @property
    def services(self) -> Services:
        """Mounts, policies, tokens, leases."""

    @property
    def location(self) -> Location:
        """The mount and path of the request."""

    @property
    def helper(self) -> Helper:
        """The node's resources and threads for engines."""

    @property
    def leader_address(self) -> str:
        """The leader's API address; raises `Unavailable` if it is unknown."""

    @property
    def token_record(self) -> TokenRecord | None:
        """The record of the client's token after this use; None in an unauthenticated operation."""

    @property
    def acl(self) -> Acl | None:
        """The permissions of that token; None in an unauthenticated operation."""

    def keep_answer_out_of_log(self) -> None:
        """See `RequestContext.keep_answer_out_of_log`."""

    async def conclude(self, step: Step) -> Response:
        """Run the last step now; see `RequestContext.conclude`."""


def rights_of(services: Services, entity_id: str) -> EntityRights:
    """Return the present state of an entity, for its tokens."""
    if not entity_id:
        return NOBODY
    return Identities(services.area(AREA_IDENTITY), services.random, services.now_ns).rights(entity_id)


def policies_of(record: TokenRecord, rights: EntityRights) -> tuple[str, ...]:
    """Return the effective policies of a token: its own, and those of its entity."""
    if not rights.policies:
        return tuple(record.policies)
    return tuple(sorted({*record.policies, *rights.policies}))


def check_bearer(record: TokenRecord, remote_address: str, rights: EntityRights) -> None:
    """Refuse a valid token from a forbidden address, or of a disabled entity.

    Raises:
        PermissionDenied: the address is not allowed, or the entity is disabled or removed.
    """
    if not rights.is_good or not contains(record.bound_cidrs, remote_address):
        raise PermissionDenied("permission denied")


class Grounds(Struct, frozen=True):
    """The complete input of a token's permissions, except the time.

    Attributes:
        policies: the existing ones of its effective policies.
        filled: the paths with templates, as filled in for its entity, in order; None: omitted.
    """

    policies: tuple[Policy, ...]
    filled: tuple[str | None, ...] = ()

    def compile(self, now_ns: int) -> Acl:
        """Return the present permissions."""
        return Acl.compile(self.policies, dict(zip(_templates(self.policies), self.filled, strict=True)).get, now_ns)


def _templates(policies: Iterable[Policy]) -> list[str]:
    return [path for policy in policies for path in policy.templates]


def grounds_of(services: Services, policies: tuple[str, ...], entity_id: str) -> Grounds:
    """Return the input of the permissions that these policies give an entity, in the present state.

    Raises:
        PermissionDenied: a value of the entity is not allowed in a policy's path.
    """
    if policies == (RESPONSE_WRAPPING,):
        return Grounds((_WRAPPING_POLICY,))
    found = tuple(PolicyStore(services.area(AREA_POLICIES)).load_all(policies))
    templates = _templates(found)
    if not templates:
        return Grounds(found)
    person = person_of(services, entity_id)
    try:
        return Grounds(found, fill_all(templates, person))
    except ForbiddenValue as error:
        raise PermissionDenied(f"1 error occurred:\n\t* error parsing templated policy: {error}\n\n") from None


def acl_of(services: Services, record: TokenRecord, rights: EntityRights) -> Acl:
    """Return the present permissions of a token in the namespace of `services`, for this state of its entity."""
    home = services.above(record.namespace_id)
    acl = grounds_of(home, policies_of(record, rights), record.entity_id).compile(services.now_ns)
    return acl_within(acl, home.namespace, services.namespace)


def acl_within(acl: Acl, home: Namespace, namespace: Namespace) -> Acl:
    """Return the permissions in a namespace of a token from `home`: none above or beside it."""
    if not namespace.is_within(home.id):
        return Acl.compile(())
    return acl if namespace.id == home.id else AclBelow(acl, namespace.path.removeprefix(home.path))


def is_known_to_caller(ctx: VaultContext, record: TokenRecord) -> bool:
    """Whether the client may ask about a token: one from the namespace of its own token, or from below."""
    own = ctx.token_record
    return own is not None and ctx.services.above(record.namespace_id).namespace.is_within(own.namespace_id)


def has_sudo(ctx: VaultContext) -> bool:
    """Whether the client's token has `sudo` at the path of the request."""
    acl = ctx.acl
    return acl is not None and not {"root", "sudo"}.isdisjoint(acl.capabilities(ctx.request.path))


def acl_of_caller(ctx: VaultContext, below: Services | None = None) -> Acl | None:
    """Return the permissions of the token that was sent with an unauthenticated operation; None without one.

    They are those in the request's namespace, or in the one of `below`.

    Raises:
        PermissionDenied: the token is invalid, or not allowed from this address.
    """
    if not ctx.request.token:
        return None
    services = below or ctx.services
    record = find_token(services, ctx.request.token)
    if record is None:
        raise refusal_of_unknown(services, ctx.request.token)
    if not services.namespace.is_within(record.namespace_id):
        raise PermissionDenied("permission denied")
    rights = rights_of(ctx.services.above(record.namespace_id), record.entity_id)
    check_bearer(record, ctx.request.remote_address, rights)
    return acl_of(services, record, rights)


def find_token(services: Services, text: str) -> TokenRecord | None:
    """Return the record of a valid token of any namespace that is neither sealed nor being deleted; otherwise None."""
    home = services.home_of(clean_value(text))
    if home is None or home.is_sealed or home.namespace.is_deleting:
        return None
    return Tokens(home.random, BarrierSealer(home.barrier)).lookup(home.area(AREA_TOKENS), text, home.now_ns)


def refusal_of_unknown(services: Services, text: str) -> PermissionDenied:
    """Return the refusal of a request whose token `find_token` does not find.

    Clients discard a token that is called invalid. One of a sealed namespace cannot be checked, and may be valid.
    """
    home = services.home_of(clean_value(text))
    if not text or (home is not None and home.is_sealed):
        return PermissionDenied("permission denied")
    return invalid_token()

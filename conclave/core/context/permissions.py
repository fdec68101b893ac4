"""From a token to its permissions: its record, its entity, its effective policies and their ACL."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from conclave.core.identity.entities import NOBODY, EntityRights, Identities
from conclave.core.identity.templates import ForbiddenValue, fill_all, template_entity_of
from conclave.core.policy.acl import Acl, AclBelow
from conclave.core.policy.policies import Policy, PolicyStore, Rule
from conclave.core.routing.namespaces import Namespace
from conclave.core.state.clock import rules_ahead_ns
from conclave.core.state.view import AREA_IDENTITY, AREA_POLICIES, AREA_TOKENS, StateView
from conclave.core.tokens.store import TokenRecord, Tokens
from conclave.formats.text import clean_value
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


def rights_of(view: StateView, entity_id: str) -> EntityRights:
    """Return the current state of an entity, for its tokens."""
    if not entity_id:
        return NOBODY
    return Identities(view.area(AREA_IDENTITY), view.random, view.now_ns).rights(entity_id)


def policies_of(record: TokenRecord, rights: EntityRights) -> tuple[str, ...]:
    """Return the effective policies of a token: its own, and those of its entity."""
    if not rights.policies:
        return tuple(record.policies)
    return tuple(sorted({*record.policies, *rights.policies}))


def check_token_use(record: TokenRecord, remote_address: str, rights: EntityRights) -> None:
    """Reject a valid token from a forbidden address, or of a disabled entity.

    Raises:
        PermissionDenied: the address is not allowed, or the entity is disabled or removed.
    """
    if not rights.is_good or not contains(record.bound_cidrs, remote_address):
        raise PermissionDenied("permission denied")


class AclInputs(Struct, frozen=True):
    """The complete input of a token's permissions, except the time.

    Attributes:
        policies: the existing ones of its effective policies.
        filled: the paths with templates, as filled in for its entity, in order; None: omitted.
    """

    policies: tuple[Policy, ...]
    filled: tuple[str | None, ...] = ()

    def compile(self, view: StateView) -> Acl:
        """Return the current permissions."""
        return Acl.compile(
            self.policies,
            dict(zip(_templates(self.policies), self.filled, strict=True)).get,
            view.now_ns,
            rules_ahead_ns(view),
        )


def _templates(policies: Iterable[Policy]) -> list[str]:
    return [path for policy in policies for path in policy.templates]


def acl_inputs_of(view: StateView, policies: tuple[str, ...], entity_id: str) -> AclInputs:
    """Return the input of the permissions that these policies give an entity, in the current state.

    Raises:
        PermissionDenied: a value of the entity is not allowed in a policy's path.
    """
    if policies == (RESPONSE_WRAPPING,):
        return AclInputs((_WRAPPING_POLICY,))
    found = tuple(PolicyStore(view.area(AREA_POLICIES)).load_all(policies))
    templates = _templates(found)
    if not templates:
        return AclInputs(found)
    entity = template_entity_of(view, entity_id)
    try:
        return AclInputs(found, fill_all(templates, entity))
    except ForbiddenValue as error:
        raise PermissionDenied(f"1 error occurred:\n\t* error parsing templated policy: {error}\n\n") from None


def acl_of(view: StateView, record: TokenRecord, rights: EntityRights) -> Acl:
    """Return the current permissions of a token in the namespace of `view`, for this state of its entity."""
    owner = view.above(record.namespace_id)
    acl = acl_inputs_of(owner, policies_of(record, rights), record.entity_id).compile(view)
    return acl_within(acl, owner.namespace, view.namespace)


def acl_within(acl: Acl, owner: Namespace, namespace: Namespace) -> Acl:
    """Return the permissions in a namespace of a token from `owner`: none above or beside it."""
    if not namespace.is_within(owner.id):
        return Acl.compile(())
    return acl if namespace.id == owner.id else AclBelow(acl, namespace.path.removeprefix(owner.path))


def find_token(view: StateView, text: str) -> TokenRecord | None:
    """Return the record of a valid token of any namespace that is neither sealed nor being deleted; otherwise None."""
    owner = view.view_of_id(clean_value(text))
    if owner is None or owner.is_sealed or owner.namespace.is_deleting:
        return None
    return Tokens(owner.random, owner.barrier).lookup(owner.area(AREA_TOKENS), text, owner.now_ns)


def rejection_of_unknown(view: StateView, text: str) -> PermissionDenied:
    """Return the rejection of a request whose token `find_token` does not find.

    Clients discard a token that is called invalid. One of a sealed namespace cannot be checked, and may be valid.
    """
    owner = view.view_of_id(clean_value(text))
    if not text or (owner is not None and owner.is_sealed):
        return PermissionDenied("permission denied")
    return invalid_token()

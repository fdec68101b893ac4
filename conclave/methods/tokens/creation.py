"""The rules for creating a token: its fields, who may ask for what, and its policies, lifetime, entity and grants.

Without sudo or a role that allows more, a new token gets no policy that its creator lacks. Start with `_create`.

The *creator* is the token that sends the request. A token's *text* is the secret string itself, which the field `id` chooses.

A *grant* gives access to one object without a written policy, and can demand an *approval* for that access. A request can
list the name of a grant among its policies. If the creator has that grant, it is a *named grant*: the token keeps it in its
`Holding`, and not among its policies. `core/grants/held.py` explains which grants a token then has.

Source: Vault's API page "Token auth method"; messages recorded from a real server.
"""

import re
from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.core.context import caller
from conclave.core.context.permissions import RESPONSE_WRAPPING, rights_of
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.grants.held import load_named
from conclave.core.grants.store import Grants
from conclave.core.identity.entities import Identities
from conclave.core.leases.revocation import clear_token, is_clearing_token, register_token
from conclave.core.leases.revoked_logins import origins_of
from conclave.core.login import renewal
from conclave.core.login.issue import auth_of
from conclave.core.policy.store import PolicyStore
from conclave.core.tokens.roles import TokenRole
from conclave.core.tokens.store import (
    BATCH,
    CREATORS_MAX,
    RESERVED_PREFIXES,
    SERVICE,
    Holding,
    TokenRecord,
    Tokens,
    name_of,
    with_default,
)
from conclave.core.tokens.ttl import Lifetime, least, lifetime, root_lifetime
from conclave.sdk import (
    Context,
    InvalidRequest,
    PermissionDenied,
    Response,
    Step,
    TokenParameters,
    common,
    normalized,
    older_name_of,
    one_of,
    refers_to,
)
from conclave.sdk.auth.token_fields import POLICIES_MAX
from conclave.sdk.fields.marks import DURATION_TEXT
from conclave.sdk.formats import NANOSECONDS, format_duration, parse_seconds
from conclave.sdk.names import DEFAULT, ROOT

TEXT_CHARACTERS_MAX: Final = 256
"""The longest token that a client can choose."""
NAMES_MAX: Final = 256
"""Limit of metadata entries per token."""

_CHOSEN_ID: Final = (
    "Supplying a custom ID for the token uses the weaker SHA1 hashing instead of the more secure SHA2-256 HMAC for token "
    "obfuscation. SHA1 hashed tokens on the wire leads to less secure lookups."
)
"""Vault's warning, in the words that clients know. Here all tokens are hashed in the same way, but a chosen id is still
easier to guess than a random one."""

EARLY_END_SECONDS: Final = 60
"""A child ends with its parent. If that shortens its lifetime by no more than this, there is no warning. That is the case if
it asks for the same TTL as a parent that was just created."""
_ENDS_WITH_PARENT: Final = (
    "This token ends with its parent, in {} at the latest. To avoid that, create it with -orphan."
)
_ROLE_DECIDES: Final = "'no_parent' has no effect on a token that is created by a role: the role's 'orphan' applies"
_SET_TWICE: Final = "{} specified both during creation call and in role; using the lesser value of {} seconds"


@common("policies", "ttl", "display_name", "renewable")
class Create(Struct):
    """The new token."""

    id: Annotated[str, Meta(description="The token itself; needs sudo. Random by default.")] = ""
    policies: Annotated[
        list[str],
        Meta(description="The token's policies; the role's `allowed_policies` or the caller's by default."),
        refers_to("/sys/policies/acl", is_checked=False),
    ] = []
    meta: Annotated[dict[str, str] | None, Meta(description="Metadata: strings by name.")] = None
    no_parent: Annotated[bool, Meta(description="Create the token without a parent; needs sudo.")] = False
    no_default_policy: Annotated[bool, Meta(description="Leave the policy `default` out.")] = False
    renewable: Annotated[bool, Meta(description="Whether the token can be renewed.")] = True
    ttl: Annotated[
        str,
        Meta(description="The token's lifetime; the mount's by default, but unlimited for a root token."),
        DURATION_TEXT,
    ] = ""
    type: Annotated[
        str,
        Meta(description="`service` or `batch`; the role's type or `service` by default."),
        one_of("service", "batch"),
    ] = ""
    explicit_max_ttl: Annotated[
        str, Meta(description="The maximum lifetime, regardless of renewals."), DURATION_TEXT
    ] = ""
    display_name: Annotated[
        str, Meta(description="A display name, which gets the prefix `token-`; `token` by default.")
    ] = ""
    num_uses: Annotated[int, Meta(description="Number of requests; 0: unlimited.")] = 0
    period: Annotated[
        str, Meta(description="The lifetime after each renewal, without a maximum age; needs sudo."), DURATION_TEXT
    ] = ""
    entity_alias: Annotated[
        str,
        Meta(description="The entity alias of the token; needs a role that allows this name."),
        normalized(str.lower),
    ] = ""
    lease: Annotated[str, older_name_of("ttl")] = ""


class _Creation(Struct, frozen=True):
    """A request for a token, and the facts about its client that the rules depend on.

    Attributes:
        creator: the client's token. It becomes the parent, unless the new token is an orphan.
        is_from_above: whether the creator belongs to a namespace above that of the request.
    """

    body: Create
    role: TokenRole | None
    path: str
    token_type: str
    creator: TokenRecord
    is_orphan: bool
    has_sudo: bool
    is_from_above: bool

    @property
    def is_limited_to_creator(self) -> bool:
        """Whether the new token may have only what its creator has."""
        # `bounds_policies`: the role has a list of allowed or of disallowed policies, which then decides instead.
        is_bounded_by_role = self.role is not None and self.role.bounds_policies
        return not (self.has_sudo or is_bounded_by_role)


def unused_fields(body: Create, role: TokenRole | None, pattern: str) -> Iterable[str]:
    """Yield the fields that have no effect at the route with this pattern."""
    token_type = _check_fields(body, role)
    if _requested_lifetime(body, role, token_type).period_seconds:
        yield from ("ttl", "lease")
    if body.type != token_type:
        yield "type"
    if pattern != "create":  # At the other routes, the route or the role decides whether the token is an orphan.
        yield "no_parent"


def create_once_free(
    ctx: RequestContext, body: Create, *, is_orphan: bool, path: str, role: TokenRole | None = None
) -> renewal.Confirmation:
    """Create a token, after removing the remains of an earlier one with the same chosen id."""
    if body.id and ctx.view.namespace.id:
        raise InvalidRequest("token IDs can only be manually specified in the root namespace")
    name = name_of(body.id) if body.id else ""
    if not name or not is_clearing_token(ctx.view, name):
        return _create(ctx, body, is_orphan=is_orphan, path=path, role=role)

    # The remains may be too many for one log entry. So they are removed in steps, and a last step creates the token.
    async def wait() -> Step:
        may_have_more = True
        while may_have_more:
            may_have_more = await _clear_some(ctx, name)
        # `core_context` only narrows the type: all contexts of the token method are a `RequestContext`.
        return lambda step: _create(core_context(step), body, is_orphan=is_orphan, path=path, role=role)

    return wait()


async def _clear_some(ctx: RequestContext, name: str) -> bool:
    """Remove a part of an expired or revoked token's data; return False if there was nothing to remove."""
    had_data = False

    def clear(step: Context) -> None:
        nonlocal had_data
        view = core_context(step).view
        had_data = is_clearing_token(view, name)
        if had_data:
            clear_token(view, name)

    await ctx.atomically(clear)
    return had_data


def _create(
    ctx: RequestContext, body: Create, *, is_orphan: bool, path: str, role: TokenRole | None = None
) -> Response:
    creator = ctx.token_record
    assert creator is not None, "these operations are authenticated"
    _check_creator(creator)
    token_type = _check_fields(body, role)
    creation = _Creation(
        body,
        role,
        path,
        token_type,
        creator,
        is_orphan=is_orphan,
        has_sudo=caller.has_sudo(ctx),
        is_from_above=creator.namespace_id != ctx.view.namespace.id,
    )
    _check_rights(creation)

    named_grants = _named_grants(ctx, creation)
    policies = _policies(creation, named_grants)
    _check_policies(ctx, creation, policies, named_grants)

    warnings = []
    if role is not None and body.no_parent and not role.is_orphan:
        warnings.append(_ROLE_DECIDES)
    requested = _requested_lifetime(body, role, token_type)
    if role is not None:
        warnings += _limits_set_twice(body, role, token_type, requested)
    if ROOT in policies:
        lived = root_lifetime(requested, ctx.mount, now_ns=ctx.now_ns, has_expiring_parent=creator.expires_ns > 0)
    else:
        lived = lifetime(requested, ctx.mount, created_ns=ctx.now_ns, now_ns=ctx.now_ns)
    has_requested_lifetime = requested.ttl_seconds or requested.period_seconds
    if has_requested_lifetime and creator.expires_ns and not is_orphan:
        warnings += _early_end(ctx, creator, lived.ttl_seconds)
    warnings += lived.warnings

    text, record = _store(ctx, creation, policies, named_grants, requested, lived)
    if body.id and token_type == SERVICE:
        warnings.append(_CHOSEN_ID)
    warnings += _missing_policies(ctx, policies)
    auth = auth_of(record, text, lived.ttl_seconds, rights_of(ctx.view, record.entity_id))
    return Response(auth=auth, warnings=warnings)


def _store(
    ctx: RequestContext,
    creation: _Creation,
    policies: list[str],
    named_grants: tuple[str, ...],
    requested: TokenParameters,
    lived: Lifetime,
) -> tuple[str, TokenRecord]:
    """Write the record and the lease of a token whose policies and lifetime are decided."""
    body = creation.body
    role = creation.role
    creator = creation.creator
    is_service = creation.token_type == SERVICE
    uses_of_role = role.num_uses if role is not None else 0
    is_orphan_without_sudo = creation.is_orphan and not creation.has_sudo
    # A maximum that comes only from the role is looked up at each renewal, so it is not stored as the token's own.
    has_own_maximum = _seconds_of("explicit_max_ttl", body.explicit_max_ttl) > 0
    entity_id = _entity_id(ctx, creation)
    text, record = Tokens(ctx.view).create(
        policies=policies,
        path=creation.path,
        ttl_seconds=lived.ttl_seconds,
        explicit_max_ttl_seconds=requested.explicit_max_ttl_seconds if has_own_maximum else 0,
        max_ttl_seconds=requested.explicit_max_ttl_seconds,
        period_seconds=requested.period_seconds,
        # `least` ignores 0, which means unlimited.
        num_uses=least(body.num_uses, uses_of_role) if is_service else 0,
        parent="" if creation.is_orphan else creator.name,
        token_type=creation.token_type,
        is_renewable=_is_renewable(body, role) and is_service,
        display_name=_display_name(body.display_name),
        meta=body.meta,
        entity_id=entity_id,
        role=role.name if role is not None else "",
        # A root token that never expires is bound to no network, whatever its role or its parent has.
        bound_cidrs=_bound_cidrs(creation) if lived.expires_ns else [],
        text=body.id if is_service else "",
        creator_ids=(*creator.creator_ids, creator.entity_id),
        holding=_holding(creation, entity_id, named_grants),
        # Such an orphan has no parent to end with, but ends when a user or role that it comes from is deleted.
        origins=origins_of(ctx.view, creator) if is_orphan_without_sudo else (),
    )
    register_token(ctx.view, record)
    return text, record


# -- checks --


def _check_fields(body: Create, role: TokenRole | None) -> str:
    """Check the fields that do not depend on the client's token, and return the new token's type."""
    token_type = (role.token_type(body.type) if role is not None else body.type) or SERVICE
    if token_type not in (SERVICE, BATCH):
        raise InvalidRequest("invalid 'token_type' value")
    if len(body.policies) > POLICIES_MAX:
        raise InvalidRequest(f"a token has at most {POLICIES_MAX} policies, not {len(body.policies)}")
    if len(body.meta or {}) > NAMES_MAX:
        raise InvalidRequest(f"a token has at most {NAMES_MAX} entries of metadata")
    if body.entity_alias and role is None:
        raise InvalidRequest("'entity_alias' is only allowed in combination with token role")
    if body.entity_alias and role is not None and not role.allows_alias(body.entity_alias):
        raise InvalidRequest("invalid 'entity_alias' value")
    if token_type == BATCH:
        numbers = {
            "explicit_max_ttl": _seconds_of("explicit_max_ttl", body.explicit_max_ttl),
            "num_uses": body.num_uses,
            "period": _seconds_of("period", body.period),
        }
        for name, number in numbers.items():
            if number:
                raise InvalidRequest(f'batch tokens cannot have "{name}" set')
    if body.num_uses < 0:
        raise InvalidRequest("number of uses cannot be negative")
    _check_text(body.id)
    return token_type


def _check_text(text: str) -> None:
    if not text:
        return
    for prefix in RESERVED_PREFIXES:
        if text.startswith(prefix):
            raise InvalidRequest(f"custom token ID cannot have the '{prefix}' prefix")
    if "." in text:
        raise InvalidRequest("custom token ID cannot have a '.' in the value")
    if len(text) > TEXT_CHARACTERS_MAX or not (text.isascii() and text.isprintable()) or " " in text:
        raise InvalidRequest(
            f"custom token ID must be printable ASCII without spaces, {TEXT_CHARACTERS_MAX} characters at most"
        )


def _check_creator(creator: TokenRecord) -> None:
    if creator.is_batch:
        raise InvalidRequest("batch tokens cannot create more tokens")
    if creator.num_uses != 0:
        raise InvalidRequest("restricted use token cannot generate child tokens")


def _check_rights(creation: _Creation) -> None:
    """Refuse the requests that need sudo, if the client lacks it."""
    if creation.has_sudo:
        return
    body = creation.body
    if creation.is_from_above:
        raise InvalidRequest("root or sudo privileges required to directly generate a token in a child namespace")
    if body.id:
        raise InvalidRequest("root or sudo privileges required to specify token id")
    if body.no_parent and creation.role is None:
        raise InvalidRequest("root or sudo privileges required to create orphan token")
    if _seconds_of("period", body.period):
        raise InvalidRequest("root or sudo privileges required to create periodic token")


def _check_policies(
    ctx: RequestContext, creation: _Creation, policies: list[str], named_grants: tuple[str, ...]
) -> None:
    """Refuse the policies that no token may have, or that this creator may not pass on in this combination."""
    is_root = ROOT in policies
    if RESPONSE_WRAPPING in policies:  # A token with this policy counts as a wrapping token.
        raise InvalidRequest(f'cannot assign policy "{RESPONSE_WRAPPING}"')
    if is_root and not creation.creator.is_root:
        raise InvalidRequest("root tokens may not be created without parent token being root")
    if creation.is_limited_to_creator:
        _check_dropped(ctx, set(creation.creator.policies).difference(policies), named_grants)
    if is_root and creation.is_from_above:
        raise InvalidRequest("root tokens may not be created from a parent namespace")
    if is_root and creation.token_type == BATCH:
        raise InvalidRequest("batch tokens cannot be root tokens")


def _check_dropped(ctx: RequestContext, dropped: set[str], named_grants: tuple[str, ...]) -> None:
    """Refuse a child that would get a grant without a policy that restricts it, or would lose an approval.

    `dropped` are the creator's policies that the child lacks. Dropping a policy can widen access: if a grant opens
    `secret/shop/` and a policy denies `secret/shop/pay`, a child with only the grant could read more than its creator.
    """
    grants = ctx.acl.grants if ctx.acl else None
    if grants is None:
        return
    for name in named_grants:
        if needed := dropped & grants.restricting(name):
            raise InvalidRequest(f"the policy {min(needed)} restricts the grant {name}, so the new token needs it, too")
    # A grant without a record is a policy from release 0.6.0 (`core/grants/former.py`). Its approval would go with it.
    for name in sorted(dropped & grants.held.keys()):
        if grants.held[name].approval.rules and not Grants(ctx.view).get(name):
            raise InvalidRequest(f"the grant {name} has an approval, so the new token needs it, too")


# -- policies, grants and the entity --


def _named_grants(ctx: RequestContext, creation: _Creation) -> tuple[str, ...]:
    """Return the requested policies that are grants of the client. The new token has them only while the client does."""
    acl = ctx.acl
    if acl is None or acl.grants is None or not creation.is_limited_to_creator:
        return ()
    # A grant of which only the approval applies to the client permits nothing, and so cannot be passed on.
    held = {name for name, granted in acl.grants.held.items() if granted.adding.rules}
    wanted = set(with_default(creation.body.policies, no_default=True))  # normalized, without adding `default`
    return tuple(sorted(wanted.intersection(held).difference(creation.creator.policies)))


def _policies(creation: _Creation, named_grants: tuple[str, ...]) -> list[str]:
    """Return the new token's policies: the role's, or a subset of the creator's, unless the creator has sudo here."""
    body = creation.body
    role = creation.role
    if role is not None and role.bounds_policies:
        policies = role.policies(body.policies, creation.creator.policies, no_default=body.no_default_policy)
    else:
        policies = _own_policies(creation, named_grants)
    if body.no_default_policy:  # even if it was inherited or requested
        policies = [policy for policy in policies if policy != DEFAULT]
    return policies


def _own_policies(creation: _Creation, named_grants: tuple[str, ...]) -> list[str]:
    """Return the policies if no role restricts them: the requested ones, or else all of the creator's."""
    body = creation.body
    role = creation.role
    of_creator = creation.creator.policies
    if not body.policies:
        return with_default(of_creator, no_default=True)
    is_default_unwanted = body.no_default_policy or (role is not None and role.no_default_policy)
    may_add_default = creation.has_sudo or DEFAULT in of_creator
    wanted = with_default(body.policies, no_default=is_default_unwanted or not may_add_default)
    policies = [each for each in wanted if each not in named_grants]
    if not creation.has_sudo and not set(policies) <= set(of_creator):
        raise InvalidRequest("child policies must be subset of parent")
    return policies


def _holding(creation: _Creation, entity_id: str, named_grants: tuple[str, ...]) -> Holding | None:
    """Return which grants a new token has; None if they are simply those of its entity, or if it can have none."""
    creator = creation.creator
    # The token starts with its creator's `Holding`, unless the creator is of another namespace.
    holding = Holding()
    if not creation.is_from_above and creator.holding is not None:
        holding = creator.holding

    role = creation.role
    # If the request or the role's allowed policies choose the policies, the token gets only the named grants. A role that
    # only disallows policies chooses none.
    has_chosen_policies = bool(creation.body.policies) or (role is not None and role.allows_by_list)
    if has_chosen_policies:
        holding = structs.replace(holding, chosen=named_grants)

    # A token without its creator's entity stays bound by the approvals of that entity. The exception is a token for
    # somebody else, as an administrator creates it for a machine.
    is_for_another = creation.has_sudo and has_chosen_policies
    loses_creator_entity = creator.entity_id not in ("", entity_id, *holding.bound_by)
    if loses_creator_entity and not creation.is_from_above and not is_for_another:
        bound_by = (*holding.bound_by, creator.entity_id)
        holding = structs.replace(holding, bound_by=bound_by[:CREATORS_MAX])

    has_subject = bool(entity_id or holding.role_id or holding.bound_by)
    if not has_subject or holding == Holding():
        return None
    return holding


def _entity_id(ctx: RequestContext, creation: _Creation) -> str:
    """Return the new token's entity: that of the alias, or that of its parent in the same namespace."""
    alias = creation.body.entity_alias
    if creation.role is None or not alias:
        return "" if creation.is_orphan or creation.is_from_above else creation.creator.entity_id
    entity_id = Identities.of(ctx.view).logged_in(ctx.mount.accessor, alias.lower(), {}).id
    if not rights_of(ctx.view, entity_id).is_good:
        raise PermissionDenied("entity from given entity alias is disabled")
    return entity_id


# -- the lifetime, and other fields of the record --


def _requested_lifetime(body: Create, role: TokenRole | None, token_type: str) -> TokenParameters:
    """Return the lifetime settings of a new token, from the request and the role."""
    ttl = _seconds_of("ttl", body.ttl) or _seconds_of("lease", body.lease)
    explicit_max = _seconds_of("explicit_max_ttl", body.explicit_max_ttl)
    period = _seconds_of("period", body.period)
    if role is not None:
        explicit_max = least(explicit_max, role.explicit_max_ttl_seconds)
        period = least(period, _period_of_role(role, token_type))
    return TokenParameters(ttl_seconds=ttl, explicit_max_ttl_seconds=explicit_max, period_seconds=period)


def _period_of_role(role: TokenRole, token_type: str) -> int:
    return role.period_seconds if token_type == SERVICE else 0


def _seconds_of(name: str, text: str) -> int:
    """Parse the duration in the field `name`; return 0 if the field is empty."""
    if not text:
        return 0
    try:
        seconds = parse_seconds(text)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
    if seconds < 0:
        raise InvalidRequest(f"{name} must be positive")
    return seconds


def _is_renewable(body: Create, role: TokenRole | None) -> bool:
    return body.renewable and (role is None or role.is_renewable)


def _bound_cidrs(creation: _Creation) -> list[str]:
    """Return the networks from which a new token can be used: the role's, else the parent's, else all."""
    if creation.role is not None:
        return creation.role.bound_cidrs
    return [] if creation.is_orphan else creation.creator.bound_cidrs


def _display_name(wanted: str) -> str:
    if not wanted:
        return "token"
    return re.sub(r"[^a-zA-Z0-9-]", "-", f"token-{wanted}").removesuffix("-")


# -- warnings --


def _limits_set_twice(body: Create, role: TokenRole, token_type: str, requested: TokenParameters) -> list[str]:
    """Return a warning for each limit that both the request and the role set; `requested` has the lesser value."""
    warnings = []
    if _seconds_of("explicit_max_ttl", body.explicit_max_ttl) and role.explicit_max_ttl_seconds:
        warnings.append(_SET_TWICE.format("Explicit max TTL", requested.explicit_max_ttl_seconds))
    if _seconds_of("period", body.period) and _period_of_role(role, token_type):
        warnings.append(_SET_TWICE.format("Period", requested.period_seconds))
    return warnings


def _early_end(ctx: RequestContext, parent: TokenRecord, ttl_seconds: int) -> list[str]:
    """Return a warning if no renewal lets the parent last for a child's requested lifetime."""
    if parent.is_renewable:
        max_age_seconds = parent.max_ttl_seconds
        if not max_age_seconds and not parent.period_seconds:  # The mount's maximum does not limit a periodic token.
            max_age_seconds = ctx.mount.max_lease_ttl_seconds
        if not max_age_seconds:
            return []
        age_seconds = (ctx.now_ns - parent.created_ns) // NANOSECONDS
        remaining_seconds = max_age_seconds - age_seconds
    else:
        remaining_seconds = parent.ttl_left_seconds(ctx.now_ns)
    if ttl_seconds > remaining_seconds + EARLY_END_SECONDS:
        return [_ENDS_WITH_PARENT.format(format_duration(remaining_seconds))]
    return []


def _missing_policies(ctx: RequestContext, policies: list[str]) -> list[str]:
    """Return a warning for each name that is neither a policy nor a grant."""
    store = PolicyStore.of(ctx.view)
    unknown = (name for name in policies if not (store.exists(name) or load_named(ctx.view, name)))
    return [f'Policy "{name}" does not exist' for name in unknown]

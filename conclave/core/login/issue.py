"""Converts the result of a login (`Login`) to a token: its lifetimes, record, lease and `auth` block.

The role's settings apply within the limits of the mount and the system. The token has no parent. Its lease starts with the
path of the login, so `sys/leases/revoke-prefix/auth/userpass/` revokes all tokens of that mount.

A login also gets an *entity*, which represents its user in `identity/`. An *alias* ties a name at one auth mount to an
entity, or to an *external group*: a group whose members are reported by an auth method. `entity_of` finds both.

Source: Vault's page "Tokens", "Token time-to-live, periodic tokens, and explicit max TTLs".
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec import UNSET, msgpack

from conclave.core.context.permissions import RESPONSE_WRAPPING, policies_of
from conclave.core.grants.held import approvals_lost
from conclave.core.grants.store import ROLE_DIRECTORIES, Grants
from conclave.core.identity.alias_names import CASE_ADVICE, case_choice, ignores_case
from conclave.core.identity.entities import NOBODY, Entity, EntityRights, Identities
from conclave.core.identity.groups import GroupHead
from conclave.core.leases.revocation import register_token
from conclave.core.login import accounts
from conclave.core.routing.mounts import TOKEN_PATH, Mount
from conclave.core.state.derived import Derived
from conclave.core.state.view import AREA_IDENTITY, StateView
from conclave.core.tokens.origins import Origin
from conclave.core.tokens.store import BATCH, SERVICE, Holding, TokenRecord, Tokens, with_default
from conclave.core.tokens.ttl import least, lifetime
from conclave.sdk.engine import Auth, Login, MountInfo, TokenParameters
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields.cidrs import check_cidrs, contains
from conclave.sdk.names import ROOT, table_path_of

GROUP_CHARACTERS_MAX: Final = 8192
"""Limit of the group names in a token's record, because thousands of records are cached."""
UNUSABLE_LIMIT: Final = (
    "its logins fail, because the mount issues batch tokens, which cannot count uses; "
    "remove token_num_uses, or issue service tokens"
)


class LoginEntity(NamedTuple):
    """The entity of a login, and the names of the login's external groups as in `TokenRecord.groups`."""

    id: str
    rights: EntityRights
    groups: list[str] | None


class _Inputs(NamedTuple):
    """All that `_resolve_entity` needs to know of a login. Its encoding is the key of the cache.

    `Login` explains the names and groups. The cache notices changes of the identities' records only, and not of the mount.
    So the mount's rules about upper and lower case are part of the key.
    """

    mount_accessor: str
    alias_name: str
    metadata: dict[str, str]  # of the alias, as the auth method reports it
    custom_metadata: dict[str, str]  # of a new alias, from the role
    groups: Sequence[str] | None
    is_resumed: bool
    ignores_case: bool  # by the auth method, or by the mount's option
    case_option: str  # the mount's option `names_ignore_case`: "true", "false" or empty
    account_names: Sequence[str]
    possible_names: Sequence[str]
    possible_groups: Sequence[str]


class _Resolved(NamedTuple):
    """A login's entity, with the policies of the entities and groups that it has under other names or spellings."""

    entity: LoginEntity
    of_entities: tuple[str, ...]
    of_groups: tuple[str, ...]
    size_bytes: int  # with its key
    warnings: tuple[str, ...] = ()


class ResumedLogin(Login, frozen=True):
    """A login that has waited for a second factor. Its groups were set then, and a later login may have changed them."""


_NAME_BYTES: Final = 100
"""The estimated memory of one name or warning in a cached `_Resolved`."""
_encode = msgpack.Encoder().encode
_TYPES = {"": SERVICE, "service": SERVICE, "default-service": SERVICE, "batch": BATCH, "default-batch": BATCH}
_AS_THE_MOUNT_SAYS = ("", "default")


def complete_login(
    view: StateView,
    mount: MountInfo,
    mount_token_type: str,
    login: Login,
    path: str,
    remote_address: str,
) -> tuple[Auth, list[str]]:
    """Create the token of a login; return its `auth` block and warnings.

    Args:
        view: in a transaction that writes.
        mount: the auth method's.
        mount_token_type: the mount's token type for roles without one; may be empty.
        login: the result of the auth method.
        path: of the request: "auth/userpass/login/bob".
        remote_address: where it came from.

    Raises:
        InvalidRequest: such a token is not allowed.
        PermissionDenied: its entity is disabled.
    """
    parameters = login.parameters
    token_type = _token_type(parameters, mount_token_type)
    policies = with_default(parameters.policies, no_default=parameters.no_default_policy)
    if ROOT in policies:
        raise InvalidRequest("auth methods cannot create root tokens")
    if RESPONSE_WRAPPING in policies:
        raise InvalidRequest(f'cannot assign policy "{RESPONSE_WRAPPING}"')
    is_batch = token_type == BATCH
    if is_batch and parameters.num_uses:
        raise InvalidRequest('batch tokens cannot have "num_uses" set; remove token_num_uses, or issue service tokens')
    lived = lifetime(parameters, mount, created_ns=view.now_ns, now_ns=view.now_ns)
    warnings = list(lived.warnings)
    entity = entity_of(view, mount.accessor, login, warnings)
    origins: tuple[Origin, ...] = ()
    if is_batch and login.role:  # A service token's role is in its lease, but a batch token has no lease.
        origins = (Origin(path, role=login.role),)
    text, record = Tokens(view).create(
        policies=policies,
        path=path,
        ttl_seconds=lived.ttl_seconds,
        explicit_max_ttl_seconds=0 if is_batch else parameters.explicit_max_ttl_seconds,
        max_ttl_seconds=0 if is_batch else _longest(parameters, mount),
        period_seconds=0 if is_batch else parameters.period_seconds,
        num_uses=parameters.num_uses,
        token_type=token_type,
        is_renewable=login.is_renewable and not is_batch,
        display_name=_display_name(mount.path, login.display_name),
        meta=login.metadata or None,
        evidence=login.evidence,
        groups=entity.groups,
        entity_id=entity.id,
        bound_cidrs=_bound_cidrs(parameters, remote_address),
        holding=_holding(view, mount, login),
        origins=origins,
    )
    register_token(view, record, login.role)
    return auth_of(record, text, lived.ttl_seconds, entity.rights), warnings


def _holding(view: StateView, mount: MountInfo, login: Login) -> Holding | None:
    # A grant gives somebody access to one object (`core/grants/`), and a token normally has the grants of its entity. But
    # in the methods of `ROLE_DIRECTORIES`, such as jwt, many entities share one role, and a grant can be made to that role.
    # So such a token records the role's id.
    method = view.router.auth_mounts.get(mount.accessor) if login.role else None
    if method is None or method.type not in ROLE_DIRECTORIES:
        return None
    return Holding(Grants(view).role_id(mount.uuid, login.role))


def _bound_cidrs(parameters: TokenParameters, remote_address: str) -> list[str]:
    """Return the networks for the token's use: only the login's address, if the role requires that."""
    if parameters.strictly_binds_ip and contains(parameters.bound_cidrs, remote_address):
        return check_cidrs([remote_address])
    return parameters.bound_cidrs


def _display_name(mount_path: str, name: str) -> str:
    """Return a token's display name: "staff-bob" for bob at `auth/staff/`."""
    return (table_path_of(mount_path).replace("/", "-") + name).removesuffix("-")


def _longest(parameters: TokenParameters, mount: MountInfo) -> int:
    """Return the maximum age with renewals, as far as it is known at the login; 0 for a token with only a period."""
    if parameters.period_seconds:
        return parameters.explicit_max_ttl_seconds
    return least(mount.max_lease_ttl_seconds, parameters.max_ttl_seconds, parameters.explicit_max_ttl_seconds)


def entity_of(view: StateView, mount_accessor: str, login: Login, warnings: list[str] | None = None) -> LoginEntity:
    """Return the entity of a login, a new one for an unknown name, and set its external groups at the mount.

    If that changes nothing, the result is cached. So a repeated login reads few records, whatever its groups.
    `warnings` gets an entry for each alias that the login misses only by case.

    One user can have several names or spellings, each with its own entity and groups. The login is rejected if it would
    escape a restriction that the user has under another of them (`accounts.py`).
    """
    # `_ENTITIES` runs `_resolve_entity`, unless it has a valid result for this key. It never caches a run that writes.
    found = _ENTITIES.get(view, _key_of(view, mount_accessor, login)) if login.alias_name else _NO_ENTITY
    # Each row has policies that the user has under another name or spelling, and the error if one of them restricts.
    for others, message in (
        (login.possible_policies, accounts.RESTRICTED_NAME),
        (found.of_entities, accounts.RESTRICTED_ENTITY),
        (found.of_groups, accounts.RESTRICTED_GROUP),
    ):
        if others:
            token_policies = with_default(login.parameters.policies, no_default=login.parameters.no_default_policy)
            accounts.check_kept(view, others, [*token_policies, *found.entity.rights.policies], message)
    if warnings is not None:
        warnings += found.warnings
    return found.entity


def _key_of(view: StateView, mount_accessor: str, login: Login) -> bytes:
    inputs = _Inputs(
        mount_accessor,
        login.alias_name,
        metadata=login.metadata if login.alias_metadata is None else dict(login.alias_metadata),
        custom_metadata=login.parameters.alias_metadata,
        groups=login.groups,
        is_resumed=isinstance(login, ResumedLogin),
        ignores_case=ignores_case(view, mount_accessor),
        case_option=case_choice(view.router.auth_mounts.get(mount_accessor)),
        account_names=login.account_names,
        possible_names=login.possible_names,
        possible_groups=login.possible_groups,
    )
    return _encode(inputs)


def _resolve_entity(view: StateView, key: bytes) -> _Resolved:
    login = _Inputs(*msgpack.decode(key))
    accessor = login.mount_accessor
    name = login.alias_name
    identities = Identities(view.area(AREA_IDENTITY), view.random, view.wall_ns, lambda _: login.ignores_case)

    # If the mount's option says that case is ignored, "Bob" and "bob" get one entity. A resumed login does not merge them:
    # it does not set its groups again, so the merged entity would keep outdated ones.
    if login.case_option == "true" and not login.is_resumed:
        identities.merge_spellings(accessor, name)
    # This must precede `logged_in`, which may create an alias for the name, and so hide its other spellings.
    other_ids = _entities_under_other_names(identities, accessor, name, login.account_names, login.possible_names)
    # This finds the entity of the name's alias, or creates both.
    entity = identities.logged_in(accessor, name, login.metadata, login.custom_metadata)

    # A group that the auth method has reported is joined if it has an alias. It is missed if only another spelling has one.
    reported = login.groups or ()
    # `follow_groups` puts the entity in exactly the reported groups of this mount, and returns the names that have an alias.
    # A resumed login has done that before its second factor. Only for such a login can the result be None: unknown.
    joined_if_known = login.groups if login.is_resumed else identities.follow_groups(accessor, entity.id, reported)
    joined = joined_if_known or ()
    rights = identities.rights(entity.id)
    if not rights.is_good:  # The entity's tokens would not be valid, for example because it is disabled.
        raise PermissionDenied("permission denied")
    missed = identities.groups_spelled(accessor, {*reported, *login.possible_groups}.difference(joined))
    # This rejects the login if it would avoid a second factor that a missed group demands.
    identities.check_missed_groups(entity, missed)
    of_entities, of_groups = _missed_policies(view, identities, entity, other_ids - {entity.id}, missed)

    # The warnings advise a choice about case. They are left out if the auth method or the mount's option has made one.
    is_case_decided = login.ignores_case or login.case_option != ""
    warnings = () if is_case_decided else tuple(_missed_by_case(identities, accessor, name, reported, joined))
    name_count = 1 + sum(map(len, (rights.policies, joined, of_entities, of_groups, warnings)))
    result = LoginEntity(entity.id, rights, kept_names(joined_if_known))
    size_bytes = 2 * len(key) + _NAME_BYTES * name_count
    return _Resolved(result, tuple(of_entities), tuple(of_groups), size_bytes, warnings)


def _entities_under_other_names(
    identities: Identities, accessor: str, name: str, account_names: Sequence[str], possible_names: Sequence[str]
) -> set[str]:
    """Return the ids of the entities that the same user may have under other names or spellings."""
    # The other names count even if `name` has an alias of its own. An earlier login may have created that alias, so it does
    # not prove that the other names belong to somebody else.
    aliases = [identities.alias_named(accessor, each) for each in (*account_names, *possible_names)]
    # Other spellings count only if this one has no alias. With an alias, it is known as a user of its own.
    if identities.alias_named(accessor, name) is None:
        for each in (name, *possible_names):
            aliases += identities.names.spellings(accessor, each)
    return {alias.entity_id for alias in aliases if alias is not None}


def _missed_policies(
    view: StateView, identities: Identities, entity: Entity, other_ids: set[str], missed: Sequence[GroupHead]
) -> tuple[set[str], set[str]]:
    """Return the policies and the approvals that a login leaves behind: those of other entities, and of missed groups."""
    of_entities = {policy for each in other_ids for policy in identities.rights(each).policies}
    of_groups = {policy for group in missed for policy in group.policies}
    if other_ids or missed:
        login_ids = identities.ids_of(entity)
        other_entities = filter(None, map(identities.entity, other_ids))
        ids_of_others = (each_id for other in other_entities for each_id in identities.ids_of(other))
        of_entities.update(approvals_lost(view, ids_of_others, login_ids))
        of_groups.update(approvals_lost(view, (group.id for group in missed), login_ids))
    return of_entities, of_groups


def _missed_by_case(
    identities: Identities, accessor: str, name: str, groups: Sequence[str], joined: Sequence[str]
) -> Iterator[str]:
    """Yield a warning for each alias that a login would have if case were ignored.

    No warning quotes the user's name, because that may be a credential.
    """
    if identities.main_spelling(accessor, name) != name:
        yield f"this user's name differs only in case from an alias, and does not get its entity; {CASE_ADVICE}"
    for group in sorted(set(groups).difference(joined)):
        if any(each.name not in joined for each in identities.group_aliases.names.in_any_case(accessor, group)):
            yield f'the group "{group}" differs only in case from an alias, and does not get its policies; {CASE_ADVICE}'


_NO_ENTITY: Final = _Resolved(
    LoginEntity(id="", rights=NOBODY, groups=None), of_entities=(), of_groups=(), size_bytes=0
)
_ENTITIES: Final = Derived(_resolve_entity, (AREA_IDENTITY,), lambda found: found.size_bytes)


def kept_names(names: Sequence[str] | None) -> list[str] | None:
    """Return the names of external groups for a token's record; None if they are unknown or too long."""
    return None if names is None or sum(map(len, names)) > GROUP_CHARACTERS_MAX else list(names)


def auth_of(record: TokenRecord, text: str, lease_seconds: int, rights: EntityRights = NOBODY) -> Auth:
    """Return the `auth` block for a new or renewed token.

    Args:
        record: the token's.
        text: the token; empty if only its accessor is known.
        lease_seconds: its remaining lifetime.
        rights: the state of its entity.
    """
    return Auth(
        client_token=text,
        accessor=record.accessor,
        policies=list(policies_of(record, rights)),
        token_policies=record.policies,
        identity_policies=list(rights.policies) or UNSET,
        metadata=record.meta,
        lease_duration=lease_seconds,
        renewable=record.is_renewable,
        entity_id=record.entity_id,
        token_type=record.type,
        orphan=not record.parent,
        num_uses=record.num_uses,
    )


def may_force_batch(mount: Mount) -> bool:
    """Whether a mount's logins can get batch tokens that their role has not asked for."""
    return _TYPES.get(mount.token_type) == BATCH and mount.is_auth and mount.path != TOKEN_PATH


def has_unusable_limit(mount: Mount, shown: Mapping[str, Any]) -> bool:
    """Whether a role, a user or a configuration, as the API shows it, limits the uses of batch tokens."""
    parameters = TokenParameters(type=shown.get("token_type", ""))
    return bool(shown.get("token_num_uses")) and _token_type(parameters, mount.token_type) == BATCH


def _token_type(parameters: TokenParameters, mount_token_type: str) -> str:
    """Return the role's token type, unless the mount enforces another."""
    #     the mount's type                   the role's type      the token
    #     "service" or "batch"               any                  the mount's type
    #     "default-service" or empty         "default" or empty   service
    #     "default-batch"                    "default" or empty   batch
    #     "default-…" or empty               any other            the role's type, without "default-"
    if mount_token_type in ("service", "batch"):
        return mount_token_type
    wanted = mount_token_type if parameters.type in _AS_THE_MOUNT_SAYS else parameters.type
    if wanted not in _TYPES:
        raise InvalidRequest("invalid 'token_type' value")
    return _TYPES[wanted]

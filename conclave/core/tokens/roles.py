"""Token roles: limits for tokens created through `auth/token/create/<role>`.

A role limits the policies, lifetime, uses and networks of its tokens. It may allow policies that the client's own token
lacks, so the permission to write roles includes giving away any policy.

The *allowed lists* are `allowed_policies` and `allowed_policies_glob`, and the *disallowed lists* are their opposites. A
token's policies depend on which lists the role has:

    allowed lists      a policy must be in one of them; by default, the token gets all of `allowed_policies`
    disallowed lists   a policy in one of them is rejected, except `default`, which is omitted
    neither            as without a role: the client's policies, or a subset

Stored as `role/<name>` in the storage of the token mount. Source: Vault's API page "Token auth method", "Create/update token
role"; rules and messages measured on a real server.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.tokens.store import BATCH, with_default
from conclave.formats.duration_fields import Seconds
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.cidrs import check_cidrs
from conclave.sdk.fields.marks import POLICY_NAMES, common, keeps_omitted, normalized, null_means, older_name_of, one_of
from conclave.sdk.names import DEFAULT

NAMES_MAX: Final = 1024
"""Limit of entries in each list of a role."""
TYPES: Final = ("service", "batch", "default-service", "default-batch")
_OLDER_NAMES: Final = ("bound_cidrs", "explicit_max_ttl", "period")
"""Deprecated names of the fields that now have the prefix `token_`. If a write has both names, the newer one counts."""
_PATH_SUFFIX: Final = re.compile(r"\w[\w.-]+\w", re.ASCII)


@common("allowed_policies", "disallowed_policies", "orphan", "renewable", "token_period")
@keeps_omitted
class RoleFields(Struct):
    """The fields of a role; None keeps the current value."""

    allowed_policies: Annotated[
        list[str] | None, Meta(description="Policies that the role's tokens can have."), POLICY_NAMES
    ] = None
    allowed_policies_glob: Annotated[
        list[str] | None, Meta(description="Patterns of allowed policies; `*` is a wildcard."), normalized(str.lower)
    ] = None
    disallowed_policies: Annotated[
        list[str] | None, Meta(description="Policies that the role's tokens cannot have."), POLICY_NAMES
    ] = None
    disallowed_policies_glob: Annotated[
        list[str] | None, Meta(description="Patterns of disallowed policies; `*` is a wildcard."), normalized(str.lower)
    ] = None
    allowed_entity_aliases: Annotated[
        list[str] | None, Meta(description="Names that `entity_alias` can take."), normalized(str.lower)
    ] = None
    orphan: Annotated[bool | None, Meta(description="Create tokens without a parent.")] = None
    renewable: Annotated[bool | None, Meta(description="Whether tokens can be renewed; `true` by default.")] = None
    path_suffix: Annotated[
        str | None,
        Meta(
            description="Makes the tokens' leases start with `auth/token/create/ROLE/SUFFIX`, for "
            "`sys/leases/revoke-prefix`."
        ),
    ] = None
    token_type: Annotated[
        str | None,
        Meta(
            description="`service` or `batch`; with `default-service` or `default-batch`, a request may choose. "
            "`default-service` by default."
        ),
        one_of("default-service", "default-batch", "service", "batch"),
    ] = None
    token_period: Annotated[
        Seconds | None, Meta(description="The lifetime after each renewal, without a maximum age.")
    ] = None
    token_explicit_max_ttl: Annotated[
        Seconds | None, Meta(description="A maximum lifetime, also for periodic tokens.")
    ] = None
    token_num_uses: Annotated[int | None, Meta(description="Number of requests per token; 0: unlimited.")] = None
    token_bound_cidrs: Annotated[
        list[str] | None, Meta(description="Networks from which tokens can be used."), null_means([])
    ] = None
    token_no_default_policy: Annotated[bool | None, Meta(description="Leave out the policy `default`.")] = None
    period: Annotated[Seconds | None, older_name_of("token_period")] = None
    explicit_max_ttl: Annotated[Seconds | None, older_name_of("token_explicit_max_ttl")] = None
    bound_cidrs: Annotated[list[str] | None, older_name_of("token_bound_cidrs")] = None


class TokenRole(Struct, array_like=True, frozen=True):
    """A stored role. New fields go last, with defaults."""

    name: str
    allowed_policies: list[str] = []
    allowed_policies_glob: list[str] = []
    disallowed_policies: list[str] = []
    disallowed_policies_glob: list[str] = []
    allowed_entity_aliases: list[str] = []
    is_orphan: bool = False
    is_renewable: bool = True
    path_suffix: str = ""
    type: str = "default-service"
    period_seconds: int = 0
    explicit_max_ttl_seconds: int = 0
    num_uses: int = 0
    bound_cidrs: list[str] = []
    no_default_policy: bool = False
    older_names: list[str] = []  # fields that were last set with their older name, and are also shown with it

    @property
    def bounds_policies(self) -> bool:
        """Whether it restricts policies; otherwise the client's policies apply."""
        lists = (self.disallowed_policies, self.disallowed_policies_glob)
        return self.allows_by_list or any(lists)

    @property
    def allows_by_list(self) -> bool:
        """Whether it lists the policies of its tokens."""
        return bool(self.allowed_policies or self.allowed_policies_glob)

    def policies(self, wanted: list[str], callers: list[str], *, no_default: bool) -> list[str]:
        """Return the policies of a token created with this role.

        Args:
            wanted: the requested ones; may be empty.
            callers: the policies of the client's token.
            no_default: whether to leave out `default`.

        Raises:
            InvalidRequest: the role does not allow one of them.
        """
        no_default = no_default or self.no_default_policy or self._disallows(DEFAULT)
        # A request without policies gets the role's `allowed_policies`, or the client's if the role has no allowed list.
        found = with_default(
            wanted or (self.allowed_policies if self.allows_by_list else callers), no_default=no_default
        )
        allowed = with_default(self.allowed_policies, no_default=no_default)
        if self.allows_by_list and not all(
            policy in allowed or _fits(policy, self.allowed_policies_glob) for policy in found
        ):
            raise InvalidRequest(
                f"token policies ({_listed(found)}) must be subset of the role's allowed policies ({_listed(allowed)}) "
                f"or glob policies ({_listed(self.allowed_policies_glob)})"
            )
        for policy in found:
            if self._disallows(policy):
                raise InvalidRequest(f'token policy "{policy}" is disallowed by this role')
        return found

    def _disallows(self, policy: str) -> bool:
        return policy in self.disallowed_policies or _fits(policy, self.disallowed_policies_glob)

    def token_type(self, wanted: str) -> str:
        """Return the type of a token: the role's, or the requested one if the role only has a default.

        Raises:
            InvalidRequest: it would be a batch token, whose uses cannot be counted.
        """
        found = (wanted or self.type.removeprefix("default-")) if self.type.startswith("default-") else self.type
        if found == BATCH and self.num_uses:
            raise InvalidRequest('batch tokens cannot have "num_uses" set, and the role has token_num_uses')
        return found

    def allows_alias(self, name: str) -> bool:
        """Whether a token can have this entity alias; case-insensitive."""
        return _fits(name.lower(), self.allowed_entity_aliases)

    def describe(self) -> dict[str, Any]:
        """Return the fields in the form of a read."""
        older = set(self.older_names)
        described: dict[str, Any] = {
            "allowed_entity_aliases": self.allowed_entity_aliases or None,
            "allowed_policies": self.allowed_policies,
            "allowed_policies_glob": self.allowed_policies_glob,
            "disallowed_policies": self.disallowed_policies,
            "disallowed_policies_glob": self.disallowed_policies_glob,
            "explicit_max_ttl": self.explicit_max_ttl_seconds if "explicit_max_ttl" in older else 0,
            "name": self.name,
            "orphan": self.is_orphan,
            "path_suffix": self.path_suffix,
            "period": self.period_seconds if "period" in older else 0,
            "renewable": self.is_renewable,
            "token_explicit_max_ttl": self.explicit_max_ttl_seconds,
            "token_no_default_policy": self.no_default_policy,
            "token_period": self.period_seconds,
            "token_type": self.type,
        }
        if self.bound_cidrs:
            described["token_bound_cidrs"] = self.bound_cidrs
        if "bound_cidrs" in older:
            described["bound_cidrs"] = self.bound_cidrs
        if self.num_uses:
            described["token_num_uses"] = self.num_uses
        return described


def merged(before: TokenRole, sent: RoleFields) -> TokenRole:
    """Return a role after a write: the request's fields, and the stored ones for the rest.

    Raises:
        InvalidRequest: a field is invalid, or contradicts another.
    """
    cidrs = _either(sent.token_bound_cidrs, sent.bound_cidrs)
    role = TokenRole(
        name=before.name,
        allowed_policies=_names(sent.allowed_policies, before.allowed_policies),
        allowed_policies_glob=_names(sent.allowed_policies_glob, before.allowed_policies_glob),
        disallowed_policies=_names(sent.disallowed_policies, before.disallowed_policies),
        disallowed_policies_glob=_names(sent.disallowed_policies_glob, before.disallowed_policies_glob),
        allowed_entity_aliases=_names(sent.allowed_entity_aliases, before.allowed_entity_aliases),
        is_orphan=_first(sent.orphan, before.is_orphan),
        is_renewable=_first(sent.renewable, before.is_renewable),
        path_suffix=_first(sent.path_suffix, before.path_suffix),
        type=_first(sent.token_type, before.type) or "default-service",
        period_seconds=_first(_either(sent.token_period, sent.period), before.period_seconds),
        explicit_max_ttl_seconds=_first(
            _either(sent.token_explicit_max_ttl, sent.explicit_max_ttl), before.explicit_max_ttl_seconds
        ),
        num_uses=_first(sent.token_num_uses, before.num_uses),
        bound_cidrs=before.bound_cidrs if cidrs is None else check_cidrs(cidrs),
        no_default_policy=_first(sent.token_no_default_policy, before.no_default_policy),
        older_names=_older_names(before, sent),
    )
    _check(role)
    return role


def role_warnings(role: TokenRole, sent: RoleFields, longest_seconds: int) -> list[str]:
    """Return warnings for fields without effect, in a write and in the resulting role.

    `longest_seconds` is the mount's maximum lifetime.
    """
    warnings = [
        f"Both 'token_{older}' and deprecated '{older}' value supplied, ignoring the deprecated value"
        for older in _OLDER_NAMES
        if getattr(sent, older) is not None and getattr(sent, f"token_{older}") is not None
    ]
    explicit_max = role.explicit_max_ttl_seconds
    if explicit_max > longest_seconds:
        warnings.append(
            f"Given explicit max TTL of {explicit_max} is greater than system/mount allowed value of {longest_seconds} "
            "seconds; tokens of this role expire by the latter"
        )
    return warnings


def _check(role: TokenRole) -> None:
    if role.type not in TYPES:
        raise InvalidRequest(f"invalid 'token_type' value \"{role.type}\"")
    if role.num_uses < 0:
        raise InvalidRequest("error parsing role fields: 'token_num_uses' cannot be negative")
    if role.path_suffix and not _PATH_SUFFIX.fullmatch(role.path_suffix):
        raise InvalidRequest(r"given role path suffix contains invalid characters; must match \w[\w-.]+\w")
    if ".." in role.path_suffix:
        raise InvalidRequest("error registering path suffix: path cannot contain parent references")
    if role.type == BATCH:
        for is_set, what in (
            (not role.is_orphan, "non-orphan tokens"),
            (role.period_seconds, "periodic tokens"),
            (role.is_renewable, "renewable tokens"),
            (role.explicit_max_ttl_seconds, "tokens with an explicit max TTL"),
            (role.num_uses, "tokens with a limited number of uses"),
        ):
            if is_set:
                raise InvalidRequest(f"'token_type' cannot be 'batch' when role is set to generate {what}")


def _older_names(before: TokenRole, sent: RoleFields) -> list[str]:
    # This is `TokenRole.older_names` after a write. A field that the write omits keeps the name by which it was last set.
    names = set(before.older_names)
    for older in _OLDER_NAMES:
        if getattr(sent, f"token_{older}") is not None:
            names.discard(older)
        elif getattr(sent, older) is not None:
            names.add(older)
    return sorted(names)


def _names(sent: list[str] | None, before: list[str]) -> list[str]:
    if sent is None:
        return before
    if len(sent) > NAMES_MAX:
        raise InvalidRequest(f"a list of a role has at most {NAMES_MAX} entries")
    return sorted({name.strip().lower() for name in sent} - {""})


# `_either` and `_first` both return their first argument unless it is None. Only their types differ: `_either` chooses
# between the two names of a field, which may both be omitted, and `_first` falls back on a stored value.
def _either[T](one: T | None, other: T | None) -> T | None:
    return other if one is None else one


def _first[T](sent: T | None, before: T) -> T:
    return before if sent is None else sent


def _fits(name: str, globs: Sequence[str]) -> bool:
    """Whether a name matches one of some globs, in which only `*` has a special meaning: any string."""
    return any(_fits_one(name, first, middle, last) for first, middle, last in _parts(tuple(globs)))


def _fits_one(name: str, first: str, middle: tuple[str, ...], last: str | None) -> bool:
    # The parts come from `_parts`: the glob "a*b*c" has first="a", middle=("b",) and last="c". The middle parts must occur in
    # their order between the other two, without any overlap.
    if last is None:
        return name == first
    end = len(name) - len(last)
    if not name.startswith(first) or end < len(first) or not name.endswith(last):
        return False
    position = len(first)
    for part in middle:
        position = name.find(part, position, end)
        if position < 0:
            return False
        position += len(part)
    return True


@lru_cache(maxsize=64)
def _parts(globs: tuple[str, ...]) -> list[tuple[str, tuple[str, ...], str | None]]:
    """Return the parts of each glob: before the first `*`, between them, and after the last; None if there is no `*`."""
    split = (glob.split("*") for glob in globs)
    return [(parts[0], tuple(parts[1:-1]), parts[-1] if len(parts) > 1 else None) for parts in split]


def _listed(names: Iterable[str]) -> str:
    """Return names as Go prints a quoted list: ["a" "b"]."""
    return "[" + " ".join(f'"{name}"' for name in names) + "]"

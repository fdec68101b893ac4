"""The `token_*` fields, which the roles and users of every auth method have.

A role's Struct is derived from `TokenFields`; `merged` combines the request with the stored fields, so that missing fields
stay unchanged. Some fields have an older name: after a write with that name, reads return both. Source: Vault's page
"Tokens", section on token parameters; JSON and messages recorded from a real server.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.formats.duration_fields import Seconds
from conclave.sdk.engine import TokenParameters
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.cidrs import check_cidrs
from conclave.sdk.fields.marks import POLICY_NAMES, null_means, older_name_of, one_of
from conclave.sdk.fields.metadata import check_metadata
from conclave.sdk.names import ROOT

POLICIES_MAX: Final = 1000
"""Limit of policies per role or user, the same as for a token."""
TOKEN_TYPES: Final = ("", "default", "service", "batch")
_SHOWN_TYPES: Final = {"": "default", "default-service": "service", "default-batch": "batch"}
"""The stored types that a read shows under another name, which means the same. "default-service" and "default-batch" cannot
be written, but data of earlier versions may contain them."""
_OLDER_NAMES: Final = {
    "policies": "token_policies",
    "ttl": "token_ttl",
    "max_ttl": "token_max_ttl",
    "period": "token_period",
    "bound_cidrs": "token_bound_cidrs",
}


# In all these fields, None means that the request has left the field out. `null_means` gives the value of an explicit null.
class TokenFields(Struct):
    token_policies: Annotated[
        list[str] | None, Meta(description="The policies of tokens from a login."), POLICY_NAMES, null_means([])
    ] = None
    token_ttl: Annotated[Seconds | None, Meta(description="A token's lifetime; the mount's by default.")] = None
    token_max_ttl: Annotated[
        Seconds | None, Meta(description="A token's maximum lifetime with renewals; the mount's by default.")
    ] = None
    token_explicit_max_ttl: Annotated[
        Seconds | None, Meta(description="A fixed maximum lifetime, which also ends periodic tokens; 0: none.")
    ] = None
    token_period: Annotated[
        Seconds | None,
        Meta(description="Makes tokens periodic: each renewal gives this lifetime, without a maximum age."),
    ] = None
    token_num_uses: Annotated[int | None, Meta(description="Number of requests per token; 0: unlimited.")] = None
    token_bound_cidrs: Annotated[
        list[str] | None, Meta(description="Networks from which tokens can be used; empty: any."), null_means([])
    ] = None
    token_no_default_policy: Annotated[bool | None, Meta(description="Leave out the policy `default`.")] = None
    token_type: Annotated[
        str | None,
        Meta(description="`service`, `batch`, or `default` for the mount's type; `default` by default."),
        one_of("default", "service", "batch"),
    ] = None
    token_strictly_bind_ip: Annotated[
        bool | None,
        Meta(description="Whether a token only works from the address of its login."),
    ] = None
    alias_metadata: Annotated[
        dict[str, str] | None,
        Meta(description="The `custom_metadata` of the alias that a first login creates."),
        null_means({}),
    ] = None
    policies: Annotated[list[str] | None, older_name_of("token_policies")] = None
    ttl: Annotated[Seconds | None, older_name_of("token_ttl")] = None
    max_ttl: Annotated[Seconds | None, older_name_of("token_max_ttl")] = None
    period: Annotated[Seconds | None, older_name_of("token_period")] = None
    bound_cidrs: Annotated[list[str] | None, older_name_of("token_bound_cidrs")] = None


def merged(before: TokenParameters, sent: TokenFields) -> TokenParameters:
    """Return the parameters after a write.

    Raises:
        InvalidRequest: a field is invalid, or contradicts another.
    """
    policies = _by_either_name(sent.token_policies, sent.policies)
    cidrs = _by_either_name(sent.token_bound_cidrs, sent.bound_cidrs)
    parameters = TokenParameters(
        policies=before.policies if policies is None else _clean_policies(policies),
        ttl_seconds=_sent_or(_by_either_name(sent.token_ttl, sent.ttl), before.ttl_seconds),
        max_ttl_seconds=_sent_or(_by_either_name(sent.token_max_ttl, sent.max_ttl), before.max_ttl_seconds),
        explicit_max_ttl_seconds=_sent_or(sent.token_explicit_max_ttl, before.explicit_max_ttl_seconds),
        period_seconds=_sent_or(_by_either_name(sent.token_period, sent.period), before.period_seconds),
        num_uses=_sent_or(sent.token_num_uses, before.num_uses),
        bound_cidrs=before.bound_cidrs if cidrs is None else check_cidrs(cidrs),
        no_default_policy=_sent_or(sent.token_no_default_policy, before.no_default_policy),
        type=_sent_or(sent.token_type, before.type),
        strictly_binds_ip=_sent_or(sent.token_strictly_bind_ip, before.strictly_binds_ip),
        older_names=_older_names(before, sent),
        alias_metadata=_sent_or(sent.alias_metadata, before.alias_metadata),
    )
    check_metadata(sent.alias_metadata)
    if sent.token_type is not None and sent.token_type not in TOKEN_TYPES:
        raise InvalidRequest(f"invalid 'token_type' value \"{sent.token_type}\"")
    _check(parameters)
    return parameters


def describe(parameters: TokenParameters) -> dict[str, Any]:
    """Return the fields in the form of a read."""
    shown = {
        "alias_metadata": parameters.alias_metadata,
        "token_bound_cidrs": parameters.bound_cidrs,
        "token_explicit_max_ttl": parameters.explicit_max_ttl_seconds,
        "token_max_ttl": parameters.max_ttl_seconds,
        "token_no_default_policy": parameters.no_default_policy,
        "token_num_uses": parameters.num_uses,
        "token_period": parameters.period_seconds,
        "token_policies": parameters.policies,
        "token_strictly_bind_ip": parameters.strictly_binds_ip,
        "token_ttl": parameters.ttl_seconds,
        "token_type": _SHOWN_TYPES.get(parameters.type, parameters.type),
    }
    for older in parameters.older_names:
        if value := shown[_OLDER_NAMES[older]]:
            shown[older] = value
    return shown


def _by_either_name[T](newer: T | None, older: T | None) -> T | None:
    return older if newer is None else newer


def _sent_or[T](sent: T | None, before: T) -> T:
    return before if sent is None else sent


def _older_names(before: TokenParameters, sent: TokenFields) -> list[str]:
    """Return the older names of fields that were last written with them."""
    names = set(before.older_names)
    for older, name in _OLDER_NAMES.items():
        if getattr(sent, older) is not None:
            names.add(older)
        elif getattr(sent, name) is not None:
            names.discard(older)
    return sorted(names)


def _clean_policies(policies: list[str]) -> list[str]:
    cleaned = [policy.strip().lower() for policy in policies]
    names = [name for name in dict.fromkeys(cleaned) if name]
    if len(names) > POLICIES_MAX:
        raise InvalidRequest(f"a role or user has at most {POLICIES_MAX} policies")
    return names


def _check(parameters: TokenParameters) -> None:
    for name, seconds in (
        ("token_ttl", parameters.ttl_seconds),
        ("token_max_ttl", parameters.max_ttl_seconds),
        ("token_explicit_max_ttl", parameters.explicit_max_ttl_seconds),
        ("token_period", parameters.period_seconds),
    ):
        if seconds < 0:
            raise InvalidRequest(f"'{name}' cannot be negative")
    if parameters.num_uses < 0:
        raise InvalidRequest("'token_num_uses' cannot be negative")
    if 0 < parameters.max_ttl_seconds < parameters.ttl_seconds:
        raise InvalidRequest("'token_ttl' cannot be greater than 'token_max_ttl'")
    if parameters.strictly_binds_ip and parameters.bound_cidrs:
        raise InvalidRequest("'token_strictly_bind_ip' conflicts with 'token_bound_cidrs'; set only one")
    if parameters.type == "batch":
        conflict = "'token_type' cannot be 'batch' or 'default_batch' when set to generate"
        if parameters.period_seconds:
            raise InvalidRequest(f"{conflict} periodic tokens")
        if parameters.num_uses:
            raise InvalidRequest(f"{conflict} tokens with limited use count")
    if ROOT in parameters.policies:
        raise InvalidRequest("a login cannot have the policy 'root'")

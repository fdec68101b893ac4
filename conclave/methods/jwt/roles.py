"""Roles of the jwt method, and their validation.

A role says which JWTs may log in, and what Conclave token they get. Its `bound_…` fields are conditions that a JWT must meet.
With the type `oidc` (`BROWSER`), the user logs in through a browser. With `jwt` (`TOKEN`), the client sends a JWT itself.

A write without `role_type` or `bound_claims_type` resets these two to their defaults, as in Vault. Other fields keep their
values.
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.methods.jwt.claims import bound_values, check_bindable
from conclave.sdk import InvalidRequest, TokenParameters, common, older_name_of, one_of
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.fields.marks import sent_as
from conclave.sdk.formats import Seconds, SignedSeconds
from conclave.sdk.jwt import Leeways

BROWSER: Final = "oidc"
TOKEN: Final = "jwt"  # noqa: S105  (a type of roles)
GLOB: Final = "glob"
ENTRIES_MAX: Final = 256
"""The most entries of one list or map of a role."""
BOUND_VALUES_MAX: Final = 10_000
"""The most accepted values of all bound claims together."""
PATTERN_CHARACTERS_MAX: Final = 1024
_LISTS: Final = ("bound_audiences", "bound_claims", "claim_mappings", "allowed_redirect_uris", "oidc_scopes")


class Role(Struct, frozen=True, array_like=True, dict=True):
    """A role as it is stored. New fields come last, with defaults."""

    type: str = BROWSER
    user_claim: str = ""
    is_user_claim_pointer: bool = False
    bound_audiences: list[str] = []
    bound_subject: str = ""
    bound_claims: dict[str, Any] = {}
    bound_claims_type: str = "string"
    claim_mappings: dict[str, str] = {}
    groups_claim: str = ""
    leeways: Leeways = Leeways()
    allowed_redirect_uris: list[str] = []
    scopes: list[str] = []
    max_age_seconds: int = 0
    parameters: TokenParameters = TokenParameters()
    logs_claims: bool = False
    shows_num_uses: bool = False  # `token_num_uses` was last written as `num_uses`, so a read shows that name too
    # The next two switch off the checks of `addresses.py` and `public_issuers.py`. They are None in a role that is older
    # than the field, or imported. None allows, like True; a new role starts with False.
    allows_unverified_email: bool | None = None
    allows_strangers: bool | None = None

    @property
    def has_globs(self) -> bool:
        """Whether `*` is a wildcard in bound claims."""
        return self.bound_claims_type == GLOB

    @cached_property
    def glob_count(self) -> int:
        """The number of wildcards in the bound values."""
        return sum(value.count("*") for value in bound_values(self.bound_claims)) if self.has_globs else 0


@common(
    "role_type",
    "user_claim",
    "groups_claim",
    "allowed_redirect_uris",
    "bound_audiences",
    "bound_claims",
    "token_policies",
    "token_ttl",
)
class WriteRole(TokenFields):
    role_type: Annotated[
        str,
        Meta(
            description="`jwt` for login with a token, `oidc` for login through a browser. "
            "`jwt` needs `bound_audiences`, `bound_subject`, `bound_claims` or `token_bound_cidrs`."
        ),
        one_of("oidc", "jwt"),
    ] = BROWSER
    user_claim: Annotated[str | None, Meta(description="Required for a new role. The claim with the user's name.")] = (
        None
    )
    user_claim_json_pointer: Annotated[
        bool | None, Meta(description="Whether `user_claim` is a JSON pointer, such as `/org/id`.")
    ] = None
    bound_audiences: Annotated[
        list[str] | None, Meta(description="Accepted audiences (`aud`); one match is enough.")
    ] = None
    bound_subject: Annotated[str | None, Meta(description="The only accepted subject (`sub`).")] = None
    bound_claims: Annotated[
        dict[str, Any] | None,
        Meta(description="Required claims, each with a value or a list of accepted values."),
    ] = None
    bound_claims_type: Annotated[
        str,
        Meta(description="`glob` to allow `*` as a wildcard in `bound_claims`, or `string`."),
        one_of("string", "glob"),
    ] = "string"
    claim_mappings: Annotated[
        dict[str, str] | None, Meta(description="Claims to copy into metadata, each with the key to use there.")
    ] = None
    groups_claim: Annotated[
        str | None, Meta(description="The claim with group names, which match aliases of external groups.")
    ] = None
    clock_skew_leeway: Annotated[
        SignedSeconds | None,
        Meta(description="Tolerance for clock differences: 0 means 60 seconds, -1 none."),
        sent_as("duration"),
    ] = None
    expiration_leeway: Annotated[
        SignedSeconds | None,
        Meta(description="Lifetime of a token without `exp`: 0 means 150 seconds, -1 none."),
        sent_as("duration"),
    ] = None
    not_before_leeway: Annotated[
        SignedSeconds | None,
        Meta(description="Time before `exp` in which a token without `nbf` is valid: 0 means 150 seconds."),
        sent_as("duration"),
    ] = None
    allowed_redirect_uris: Annotated[
        list[str] | None, Meta(description="Accepted values of `redirect_uri`. Required for the type `oidc`.")
    ] = None
    oidc_scopes: Annotated[list[str] | None, Meta(description="Scopes to request in addition to `openid`.")] = None
    max_age: Annotated[
        Seconds | None, Meta(description="Maximum time since the user authenticated at the provider; 0: unlimited.")
    ] = None
    num_uses: Annotated[int | None, older_name_of("token_num_uses")] = None
    verbose_oidc_logging: Annotated[
        bool | None, Meta(description="Whether logins through a browser log their claims, at the level `debug`.")
    ] = None
    allow_unverified_email: Annotated[
        bool | None,
        Meta(
            description="Whether an address with `email_verified: false` may be a user's name, or match a bound claim."
        ),
    ] = None
    allow_strangers: Annotated[
        bool | None,
        Meta(
            description="Whether the role may admit every account of a public issuer, such as Google or GitHub Actions."
        ),
    ] = None


def changed(role: Role | None, sent: WriteRole) -> Role:
    """Return a role with the written fields; `role` is None for a new one.

    Raises:
        InvalidRequest: a field is invalid.
    """
    before = role or Role(allows_unverified_email=False, allows_strangers=False)
    shows_num_uses = before.shows_num_uses
    if sent.num_uses is not None:
        shows_num_uses = True
    elif sent.token_num_uses is not None:
        shows_num_uses = False
    if sent.token_num_uses is None:
        sent = msgspec.structs.replace(sent, token_num_uses=sent.num_uses)
    for name in _LISTS:
        if len(getattr(sent, name) or ()) > ENTRIES_MAX:
            raise InvalidRequest(f"'{name}' has at most {ENTRIES_MAX} entries")
    are_globs = sent.bound_claims_type == GLOB
    new_claims = sent.bound_claims
    if new_claims is None and are_globs and before.bound_claims_type != GLOB:
        new_claims = before.bound_claims  # The stored values become patterns.
    _check_size(bound_values(new_claims or {}), are_globs=are_globs)
    after = Role(
        type=sent.role_type or BROWSER,
        user_claim=_either(sent.user_claim, before.user_claim),
        is_user_claim_pointer=_either(sent.user_claim_json_pointer, before.is_user_claim_pointer),
        bound_audiences=_either(sent.bound_audiences, before.bound_audiences),
        bound_subject=_either(sent.bound_subject, before.bound_subject),
        bound_claims=_either(sent.bound_claims, before.bound_claims),
        bound_claims_type=sent.bound_claims_type,
        claim_mappings=_either(sent.claim_mappings, before.claim_mappings),
        groups_claim=_either(sent.groups_claim, before.groups_claim),
        leeways=Leeways(
            clock=_either(sent.clock_skew_leeway, before.leeways.clock),
            expiration=_either(sent.expiration_leeway, before.leeways.expiration),
            not_before=_either(sent.not_before_leeway, before.leeways.not_before),
        ),
        allowed_redirect_uris=_either(sent.allowed_redirect_uris, before.allowed_redirect_uris),
        scopes=_either(sent.oidc_scopes, before.scopes),
        max_age_seconds=_either(sent.max_age, before.max_age_seconds),
        parameters=token_fields.merged(before.parameters, sent),
        logs_claims=_either(sent.verbose_oidc_logging, before.logs_claims),
        shows_num_uses=shows_num_uses,
        allows_unverified_email=_either(sent.allow_unverified_email, before.allows_unverified_email),
        allows_strangers=_either(sent.allow_strangers, before.allows_strangers),
    )
    check_usable(after)
    if after.type == BROWSER and not after.allowed_redirect_uris:
        raise InvalidRequest("'allowed_redirect_uris' must be set if 'role_type' is 'oidc' or unspecified.")
    return after


def _check_size(values: list[Any], *, are_globs: bool) -> None:
    if len(values) > BOUND_VALUES_MAX:
        raise InvalidRequest(f"'bound_claims' has at most {BOUND_VALUES_MAX} values")
    if are_globs and any(isinstance(each, str) and len(each) > PATTERN_CHARACTERS_MAX for each in values):
        raise InvalidRequest(f"a pattern in 'bound_claims' has at most {PATTERN_CHARACTERS_MAX} characters")


def check_usable(role: Role) -> None:
    """Check that logins can use a role safely. The limits on its size are not checked here, but only in `changed`.

    Raises:
        InvalidRequest: a field is invalid.
    """
    if role.type not in (BROWSER, TOKEN):
        raise InvalidRequest(f"invalid 'role_type': {role.type}")
    if not role.user_claim:
        raise InvalidRequest("a user claim must be defined on the role")
    if role.bound_claims_type not in ("string", GLOB):
        raise InvalidRequest(f"invalid 'bound_claims_type': {role.bound_claims_type}")
    check_bindable(role.bound_claims, are_globs=role.has_globs)
    _check_mappings(role.claim_mappings)
    is_bound = role.bound_audiences or role.bound_subject or role.bound_claims or role.parameters.bound_cidrs
    if role.type == TOKEN and not is_bound:
        raise InvalidRequest("must have at least one bound constraint when creating/updating a role")


def _check_mappings(mappings: Mapping[str, str]) -> None:
    targets = list(mappings.values())
    for target in targets:
        if target == "role":
            raise InvalidRequest('metadata key "role" is reserved and may not be a mapping destination')
        if targets.count(target) > 1:
            raise InvalidRequest(f'multiple keys are mapped to metadata key "{target}"')


def _either[T](sent: T | None, before: T) -> T:
    return before if sent is None else sent


def described(role: Role) -> dict[str, Any]:
    """Return the fields of a role for a response. Empty lists and maps are shown as null."""
    shown = {
        "allowed_redirect_uris": role.allowed_redirect_uris or None,
        "bound_audiences": role.bound_audiences or None,
        "bound_claims": role.bound_claims or None,
        "bound_claims_type": role.bound_claims_type,
        "bound_subject": role.bound_subject,
        "claim_mappings": role.claim_mappings or None,
        "clock_skew_leeway": role.leeways.clock,
        "expiration_leeway": role.leeways.expiration,
        "groups_claim": role.groups_claim,
        "max_age": role.max_age_seconds,
        "not_before_leeway": role.leeways.not_before,
        "oidc_scopes": role.scopes or None,
        "role_type": role.type,
        "user_claim": role.user_claim,
        "user_claim_json_pointer": role.is_user_claim_pointer,
        "verbose_oidc_logging": role.logs_claims,
    }
    if role.allows_unverified_email:
        shown["allow_unverified_email"] = True
    if role.allows_strangers:
        shown["allow_strangers"] = True
    if role.shows_num_uses and role.parameters.num_uses:
        shown["num_uses"] = role.parameters.num_uses
    return dict(sorted((shown | token_fields.describe(role.parameters)).items()))

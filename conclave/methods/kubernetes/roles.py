"""Roles of the kubernetes method, and their validation."""

from collections.abc import Sequence
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.sdk import MULTILINE, InvalidRequest, TokenParameters, common, keeps_omitted, older_name_of, one_of
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.connectors.kubernetes_objects import Selector, invalid_text, read_selector
from conclave.sdk.formats import matches_glob

NAMES_MAX: Final = 256
BY_UID: Final = "serviceaccount_uid"
BY_NAME: Final = "serviceaccount_name"


class Role(Struct, frozen=True, array_like=True):
    """A role as it is stored. New fields come last, with defaults.

    `names` and `namespaces` are the patterns of accepted service accounts and of their Kubernetes namespaces.
    `selector` is the parsed `namespace_selector`. It is None in a role from an older release, which stored only the text.
    """

    names: list[str] = []
    namespaces: list[str] = []
    namespace_selector: str = ""
    audience: str = ""
    alias_name_source: str = BY_UID
    parameters: TokenParameters = TokenParameters()
    selector: Selector | None = None
    shows_num_uses: bool = False  # `token_num_uses` was last written with its older name

    def allows_name(self, name: str) -> bool:
        """Whether the role accepts the name of an account."""
        return _fits(self.names, name)

    def allows_namespace(self, namespace: str) -> bool:
        """Whether the role accepts a namespace by its name."""
        return _fits(self.namespaces, namespace)


def _fits(patterns: Sequence[str], name: str) -> bool:
    return bool(name) and any(matches_glob(pattern, name) for pattern in patterns)


@common("bound_service_account_names", "bound_service_account_namespaces", "audience", "token_policies", "token_ttl")
@keeps_omitted
class WriteRole(TokenFields):
    """The fields of a role. Fields that are left out keep their values."""

    bound_service_account_names: Annotated[
        list[str] | None, Meta(description="Required for a new role. Accepted service accounts; `*` is a wildcard.")
    ] = None
    bound_service_account_namespaces: Annotated[
        list[str] | None,
        Meta(
            description="Accepted namespaces; `*` is a wildcard. Required without "
            "`bound_service_account_namespace_selector`."
        ),
    ] = None
    bound_service_account_namespace_selector: Annotated[
        str | None, Meta(description="Label selector for additional namespaces, as JSON or YAML."), MULTILINE
    ] = None
    audience: Annotated[str | None, Meta(description="The required audience (`aud`); any if not set.")] = None
    alias_name_source: Annotated[
        str | None,
        Meta(description="Alias name: `serviceaccount_uid` by default, or `serviceaccount_name` for NAMESPACE/NAME."),
        one_of("serviceaccount_uid", "serviceaccount_name"),
    ] = None
    num_uses: Annotated[int | None, older_name_of("token_num_uses")] = None


def parsed_selector(text: str) -> Selector:
    """Parse a role's namespace selector. Must not run on the event loop.

    Raises:
        InvalidRequest: it is invalid.
    """
    try:
        return read_selector(text)
    except ValueError as error:
        raise invalid_text('invalid "bound_service_account_namespace_selector" configured', error) from None


def changed(role: Role | None, sent: WriteRole, selector: Selector | None) -> Role:
    """Return a role with the written fields.

    Args:
        role: None for a new one.
        selector: the result of `parsed_selector` for the sent namespace selector; None if that is empty or was not sent.

    Raises:
        InvalidRequest: a field is invalid.
    """
    before = role or Role()
    # `num_uses` is the older name of `token_num_uses`. Reads show it until a write uses only the newer name.
    shows_num_uses = sent.num_uses is not None or (before.shows_num_uses and sent.token_num_uses is None)
    if sent.token_num_uses is None:
        sent = msgspec.structs.replace(sent, token_num_uses=sent.num_uses)
    fields = {
        "names": sent.bound_service_account_names,
        "namespaces": sent.bound_service_account_namespaces,
        "namespace_selector": sent.bound_service_account_namespace_selector,
        "audience": sent.audience,
        "alias_name_source": sent.alias_name_source,
    }
    parameters = token_fields.merged(before.parameters, sent)
    given = {name: value for name, value in fields.items() if value is not None}
    if sent.bound_service_account_namespace_selector is None:
        selector = before.selector
    after = msgspec.structs.replace(
        before, parameters=parameters, selector=selector, shows_num_uses=shows_num_uses, **given
    )
    _check(after)
    return after


def _check(role: Role) -> None:
    if not role.names:
        raise InvalidRequest('"bound_service_account_names" can not be empty')
    if not role.namespaces and not role.namespace_selector:
        raise InvalidRequest(
            '"bound_service_account_namespaces" can not be empty if "bound_service_account_namespace_selector" is not set'
        )
    for patterns in (role.names, role.namespaces):
        if "*" in patterns and len(patterns) > 1:
            raise InvalidRequest('can not mix "*" with values')
        if len(patterns) > NAMES_MAX:
            raise InvalidRequest(f"a role has at most {NAMES_MAX} names and namespaces")
    if role.alias_name_source not in (BY_UID, BY_NAME):
        raise InvalidRequest(f"invalid alias_name_source, must be one of: {BY_UID}, {BY_NAME}")


def described(role: Role) -> dict[str, Any]:
    """Return the fields of a role for a response."""
    shown: dict[str, Any] = {
        "alias_name_source": role.alias_name_source,
        "bound_service_account_names": role.names,
        "bound_service_account_namespace_selector": role.namespace_selector,
        "bound_service_account_namespaces": role.namespaces,
    }
    if role.shows_num_uses and role.parameters.num_uses:
        shown["num_uses"] = role.parameters.num_uses
    return shown | ({"audience": role.audience} if role.audience else {}) | token_fields.describe(role.parameters)

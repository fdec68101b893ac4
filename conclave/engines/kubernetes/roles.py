"""Roles of the kubernetes engine: their fields and their validation.

The engine issues tokens of Kubernetes service accounts. A role has exactly one of three fields, which selects its mode:

    service_account_name    the token is for this existing account; the engine creates nothing, and cannot revoke the token
    kubernetes_role_name    each lease gets a new account, and a binding to this existing Kubernetes role
    generated_role_rules    each lease also gets a new Kubernetes role with these rules

A *namespace* here is one of Kubernetes. Lifetimes are in seconds, and 0 means unset.
"""

from collections.abc import Iterator
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.sdk import MULTILINE, InvalidRequest, common, keeps_omitted, normalized, one_of
from conclave.sdk.connectors.kubernetes_objects import Rules, Selector, invalid_text, read_rules, read_selector
from conclave.sdk.engine.risks import Risk
from conclave.sdk.formats import Seconds, format_duration

EXISTING_SECONDS_MAX: Final = 3600
"""The limit for tokens of an existing account if a role sets none. Nothing can revoke them."""


class Role(Struct, frozen=True, array_like=True):
    """A role, as it is stored. New fields come last, with defaults.

    `selector` and `rules` are the parsed `namespace_selector` and `generated_role_rules`. Older releases omit them.

    `has_implied_limit` is set if the role was created without `token_max_ttl`. Tokens of an existing account then get
    `implied_max_ttl` instead of the mount's limit. Imported roles, and those of older releases, do not have it set.
    """

    namespaces: list[str] = []
    namespace_selector: str = ""
    service_account_name: str = ""
    kubernetes_role_name: str = ""
    kubernetes_role_type: str = "Role"
    generated_role_rules: str = ""
    name_template: str = ""
    token_default_ttl: int = 0
    token_max_ttl: int = 0
    token_default_audiences: list[str] = []
    extra_labels: dict[str, str] = {}
    extra_annotations: dict[str, str] = {}
    selector: Selector | None = None
    rules: Rules | None = None
    has_implied_limit: bool = False

    @property
    def implied_max_ttl(self) -> int:
        """The limit for tokens of an existing account, without `token_max_ttl`."""
        return max(self.token_default_ttl, EXISTING_SECONDS_MAX)

    @property
    def max_ttl(self) -> int:
        """The longest lifetime of a token; 0 for the mount's."""
        if self.service_account_name and self.has_implied_limit and not self.token_max_ttl:
            return self.implied_max_ttl
        return self.token_max_ttl

    @property
    def only_namespace(self) -> str:
        """The namespace, if the role allows exactly one."""
        is_one = len(self.namespaces) == 1 and self.namespaces != ["*"] and not self.namespace_selector
        return self.namespaces[0] if is_one else ""

    @property
    def can_bind_cluster(self) -> bool:
        """Whether a request may ask for a ClusterRoleBinding. For an existing account, no binding is created anyway."""
        return self.kubernetes_role_type == "ClusterRole" or bool(self.service_account_name)

    def allows(self, namespace: str) -> bool:
        """Tell whether a namespace is allowed by its name."""
        return "*" in self.namespaces or namespace in map(str.lower, self.namespaces)

    def generated_kinds(self, *, is_cluster_wide: bool) -> list[str]:
        """Return the kinds of objects that are created for a lease, the owner of the others first."""
        if self.service_account_name:
            return []
        binding = "ClusterRoleBinding" if is_cluster_wide else "RoleBinding"
        generated_role = [self.kubernetes_role_type] if self.generated_role_rules else []
        return [*generated_role, binding, "ServiceAccount"]


@common(
    "allowed_kubernetes_namespaces",
    "service_account_name",
    "kubernetes_role_name",
    "generated_role_rules",
    "token_default_ttl",
)
@keeps_omitted
class WriteRole(Struct):
    """The fields of a role; those that are not sent stay as they are."""

    allowed_kubernetes_namespaces: Annotated[
        list[str] | None, Meta(description="The allowed namespaces; `*` for all. A role needs these or a selector.")
    ] = None
    allowed_kubernetes_namespace_selector: Annotated[
        str | None, Meta(description="A label selector for more namespaces, as JSON or YAML."), MULTILINE
    ] = None
    service_account_name: Annotated[
        str | None,
        Meta(
            description="An existing service account. "
            "A role needs exactly one of this field, `kubernetes_role_name` and `generated_role_rules`."
        ),
    ] = None
    kubernetes_role_name: Annotated[
        str | None, Meta(description="An existing Kubernetes role, to which generated accounts are bound.")
    ] = None
    kubernetes_role_type: Annotated[
        str | None,
        Meta(description="The kind of Kubernetes role: `ClusterRole`, or `Role` by default."),
        one_of("Role", "ClusterRole"),
        normalized(str.lower),
    ] = None
    generated_role_rules: Annotated[
        str | None, Meta(description="Rules of a generated role, as JSON or YAML."), MULTILINE
    ] = None
    name_template: Annotated[
        str | None,
        Meta(
            description="A template for the names of generated objects, with `.DisplayName` and `.RoleName`. By "
            "default, names start with `v-`."
        ),
    ] = None
    token_default_ttl: Annotated[
        Seconds | None, Meta(description="Lifetime of tokens if the request sets none; the mount's by default.")
    ] = None
    token_max_ttl: Annotated[
        Seconds | None,
        Meta(
            description="Maximum lifetime of tokens; the mount's by default. If a role is created without this field, "
            "a token of `service_account_name` lives at most an hour, or `token_default_ttl` if that is longer."
        ),
    ] = None
    token_default_audiences: Annotated[list[str] | None, Meta(description="The default audiences of tokens.")] = None
    extra_labels: Annotated[dict[str, str] | None, Meta(description="More labels of generated objects.")] = None
    extra_annotations: Annotated[dict[str, str] | None, Meta(description="More annotations of generated objects.")] = (
        None
    )


def parsed_selector(text: str) -> Selector:
    """Parse a role's namespace selector. Must not run on the event loop.

    Raises:
        InvalidRequest: it is invalid.
    """
    try:
        return read_selector(text)
    except ValueError as error:
        message = "failed to parse 'allowed_kubernetes_namespace_selector' as k8s.io/api/meta/v1/LabelSelector object"
        raise invalid_text(message, error) from None


def parsed_rules(text: str) -> Rules:
    """Parse a role's rules; as `parsed_selector`."""
    try:
        return read_rules(text)
    except ValueError as error:
        message = "failed to parse 'generated_role_rules' as k8s.io/api/rbac/v1/Policy object"
        raise invalid_text(message, error) from None


def changed(role: Role, sent: WriteRole, selector: Selector | None, rules: Rules | None) -> Role:
    """Return a role with the sent fields; `selector` and `rules` are the parsed forms of two of them.

    Raises:
        InvalidRequest: it contradicts itself.
    """
    names = {  # The two fields that have another name in the stored role.
        "allowed_kubernetes_namespaces": "namespaces",
        "allowed_kubernetes_namespace_selector": "namespace_selector",
    }
    fields = {names.get(name, name): value for name, value in msgspec.structs.asdict(sent).items() if value is not None}
    if sent.allowed_kubernetes_namespace_selector is not None:
        fields["selector"] = selector
    if sent.generated_role_rules is not None:
        fields["rules"] = rules
    role = msgspec.structs.replace(role, **fields)
    kind = {"role": "Role", "clusterrole": "ClusterRole"}.get(role.kubernetes_role_type.lower())
    if kind is None:
        raise InvalidRequest("kubernetes_role_type must be either 'Role' or 'ClusterRole'")
    role = msgspec.structs.replace(role, kubernetes_role_type=kind)
    if not role.namespaces and not role.namespace_selector:
        raise InvalidRequest(
            "one (at least) of allowed_kubernetes_namespaces or allowed_kubernetes_namespace_selector must be set"
        )
    modes = [each for each in (role.service_account_name, role.kubernetes_role_name, role.generated_role_rules) if each]
    if len(modes) != 1:
        raise InvalidRequest(
            "one (and only one) of service_account_name, kubernetes_role_name or generated_role_rules must be set"
        )
    if role.token_max_ttl and role.token_default_ttl > role.token_max_ttl:
        raise InvalidRequest(
            f"token_default_ttl {format_duration(role.token_default_ttl)} cannot be greater than token_max_ttl "
            f"{format_duration(role.token_max_ttl)}"
        )
    return role


def risks_of_lifetime(role: Role, mount_seconds_max: int) -> Iterator[Risk]:
    """Yield the risk of a role that leaves the lifetime of an existing account's tokens to its clients."""
    if role.service_account_name and not role.max_ttl and mount_seconds_max > role.implied_max_ttl:
        problem = f"its tokens cannot be revoked, and can live for {format_duration(mount_seconds_max)}"
        yield Risk(problem, {"token_max_ttl": format_duration(role.implied_max_ttl)})


def described(role: Role) -> dict[str, Any]:
    """Return a role as clients see it."""
    return {
        "allowed_kubernetes_namespace_selector": role.namespace_selector,
        "allowed_kubernetes_namespaces": role.namespaces or None,
        "extra_annotations": role.extra_annotations or None,
        "extra_labels": role.extra_labels or None,
        "generated_role_rules": role.generated_role_rules,
        "kubernetes_role_name": role.kubernetes_role_name,
        "kubernetes_role_type": role.kubernetes_role_type,
        "name_template": role.name_template,
        "service_account_name": role.service_account_name,
        "token_default_audiences": role.token_default_audiences or None,
        "token_default_ttl": role.token_default_ttl,
        "token_max_ttl": role.token_max_ttl,
    }

"""The roles of the consul engine: their fields, and the tokens that they describe. Pure.

A current token gets its rights from *links*: the names of Consul's own policies and roles, and service and node identities.
A *legacy* token, from Consul before 1.11, has a policy document instead, or all rights if its type is `management`.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.sdk import NOT_SECRET, Collection, InvalidRequest, common, older_name_of, one_of
from conclave.sdk.formats import Seconds, base64_text, clean_value

CLIENT: Final = "client"
LINKS_MAX: Final = 1_000
"""The most policies, roles and identities of a role together."""
POLICY_CHARACTERS_MAX: Final = 512 * 1024


class Role(Struct, frozen=True, array_like=True):
    """The rights and lifetime of tokens. New fields come last, with defaults.

    Attributes:
        rules: the policy document of a legacy token.
    """

    token_type: str = CLIENT
    rules: bytes = b""
    policies: list[str] = []
    roles: list[str] = []
    service_identities: list[str] = []
    node_identities: list[str] = []
    is_local: bool = False
    namespace: str = ""
    partition: str = ""
    ttl_seconds: int = 0
    max_ttl_seconds: int = 0

    @property
    def is_legacy(self) -> bool:
        """Whether its tokens come from the API that Consul 1.11 has removed.

        As in Vault, that holds for a `client` role with a policy document, and for a `management` role without one.
        """
        if self.token_type == CLIENT:
            return bool(self.rules)
        return not self.rules


ROLES: Final = Collection("roles/{name}", "role", Role)


@common("consul_policies", "consul_roles", "service_identities", "node_identities", "ttl", "max_ttl")
class WriteRole(Struct):
    """The fields of a role; each write replaces them, except for the restrictions that it omits."""

    consul_policies: Annotated[list[str], Meta(description="Names of Consul's policies that the tokens get.")] = []
    consul_roles: Annotated[list[str], Meta(description="Names of Consul's roles that the tokens get.")] = []
    service_identities: Annotated[
        list[str] | str, Meta(description="Service identities, each as SERVICE or SERVICE:DATACENTER,DATACENTER.")
    ] = []
    node_identities: Annotated[list[str] | str, Meta(description="Node identities, each as NODE:DATACENTER.")] = []
    ttl: Annotated[Seconds | None, Meta(description="Lifetime of a token; 0 for the mount's default.")] = None
    max_ttl: Annotated[Seconds, Meta(description="How long renewals can keep a token; 0 for the mount's maximum.")] = 0
    local: Annotated[bool, Meta(description="Whether the tokens are valid only in the Consul agent's datacenter.")] = (
        False
    )
    consul_namespace: Annotated[str, Meta(description="Consul Enterprise: the namespace of the tokens.")] = ""
    partition: Annotated[str, Meta(description="Consul Enterprise: the admin partition of the tokens.")] = ""
    policy: Annotated[
        str,
        Meta(
            description="Consul before 1.11: the rules of legacy tokens, in Base64.", max_length=POLICY_CHARACTERS_MAX
        ),
    ] = ""
    token_type: Annotated[
        str,
        Meta(description="`client`, or in Consul before 1.11 `management` for legacy tokens with all rights."),
        NOT_SECRET,
        one_of("client", "management"),
    ] = CLIENT
    policies: Annotated[list[str], older_name_of("consul_policies")] = []
    lease: Annotated[Seconds, older_name_of("ttl")] = 0


def new_role(sent: WriteRole) -> Role:
    """Return the role that fields describe.

    Raises:
        InvalidRequest: one of them cannot be used, or they grant nothing.
    """
    policies = sent.consul_policies or sent.policies
    services = _identities(sent.service_identities)
    nodes = _identities(sent.node_identities)
    links = sum(map(len, (policies, sent.consul_roles, services, nodes)))
    if sent.token_type not in {CLIENT, "management"}:
        raise InvalidRequest('token_type must be "client" or "management"')
    try:
        rules = base64_text.decode(clean_value(sent.policy))
    except ValueError as error:
        raise InvalidRequest(f"Error decoding policy base64: {error}") from None
    if sent.token_type == CLIENT and not (rules or links):
        raise InvalidRequest(
            "Use either a policy document, a list of policies or roles, or a set of service or node identities, "
            "depending on your Consul version"
        )
    if links > LINKS_MAX:
        raise InvalidRequest(f"a role has at most {LINKS_MAX} policies, roles and identities")
    return Role(
        token_type=sent.token_type,
        rules=rules,
        policies=policies,
        roles=sent.consul_roles,
        service_identities=services,
        node_identities=nodes,
        is_local=sent.local,
        namespace=sent.consul_namespace,
        partition=sent.partition,
        ttl_seconds=sent.lease if sent.ttl is None else sent.ttl,
        max_ttl_seconds=sent.max_ttl,
    )


def restrictions_of(stored: Role, sent: WriteRole) -> dict[str, Any]:
    """Return the stored values that a write keeps if it omits them, because their defaults can allow more.

    The namespace is among them, because a token of Consul's default namespace can reach all others.
    `sdk/fields/restrictions.py` has the rule.
    """
    return {
        # A write with the older name `lease` omits `ttl`, but sets the lifetime. 0 keeps the stored one from overriding that.
        "ttl": 0 if sent.lease else stored.ttl_seconds,
        "max_ttl": stored.max_ttl_seconds,
        "local": stored.is_local,
        "consul_namespace": stored.namespace,
        "partition": stored.partition,
    }


def _identities(sent: list[str] | str) -> list[str]:
    """Return a field as a list. A string is one identity, because its commas separate datacenters."""
    entries = [sent] if isinstance(sent, str) else sent
    return [entry for entry in map(clean_value, entries) if entry]


def described_role(role: Role) -> dict[str, Any]:
    """Return a role as clients see it."""
    grants = {
        "consul_policies": role.policies,
        "consul_roles": role.roles,
        "node_identities": role.node_identities,
        "policy": base64_text.encode(role.rules),
        "service_identities": role.service_identities,
    }
    return {
        "consul_namespace": role.namespace,
        "lease": role.ttl_seconds,
        "local": role.is_local,
        "max_ttl": role.max_ttl_seconds,
        "partition": role.partition,
        "token_type": role.token_type,
        "ttl": role.ttl_seconds,
        **_without_empty(grants),
    }


def token_fields(role: Role) -> dict[str, Any]:
    """Return a role as fields of Consul's tokens. Empty ones are left out, because a server rejects unknown fields."""
    return _without_empty(
        {
            "Policies": [{"Name": name} for name in role.policies],
            "Roles": [{"Name": name} for name in role.roles],
            "ServiceIdentities": [_service_identity(each) for each in role.service_identities],
            "NodeIdentities": [_node_identity(each) for each in role.node_identities],
            "Local": role.is_local,
            "Namespace": role.namespace,
            "Partition": role.partition,
        }
    )


def _service_identity(text: str) -> dict[str, Any]:
    """Convert SERVICE or SERVICE:DATACENTER,DATACENTER."""
    name, colon, datacenters = text.partition(":")
    return {"ServiceName": name, "Datacenters": datacenters.split(",") if colon else []}


def _node_identity(text: str) -> dict[str, str]:
    """Convert NODE:DATACENTER."""
    name, _, datacenter = text.partition(":")
    return {"NodeName": name, "Datacenter": datacenter}


def _without_empty(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}

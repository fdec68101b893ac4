"""Kubernetes: tokens of service accounts whose lifetime the vault controls.

A role names an existing account, or has one made for each lease. A made account is bound to a role of the cluster, or to one
that is made from rules; it is deleted when its lease ends, and its token is dead at once. The token of an existing account
cannot be revoked: it ends at its own time.

* `cluster` the API server: its objects and its answers
* `roles`   the fields of a role, and their validation

Source: Vault's page "Kubernetes secrets engine (API)"; the API reference of Kubernetes 1.24 and later.
"""

import os
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.account_names import account_text
from conclave.core.contract import Context, Engine, HeldLease, Lease, MountContext, Response, operation
from conclave.core.durations import Seconds, format_duration
from conclave.core.errors import InternalError, InvalidRequest, NotFound
from conclave.core.http_calls import HttpClient, HttpSettings, check_address
from conclave.core.kubernetes_api import HOST_VARIABLES, pod_address, pod_credentials
from conclave.engines.kubernetes.cluster import TOKEN_SECONDS_MIN, Cluster, Made
from conclave.engines.kubernetes.roles import Role, WriteRole, changed, described

NAME_TEMPLATE: Final = (
    '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (unix_time) (random 24)'
    " | truncate 62 | lowercase }}"
)
_NO_HOST: Final = (
    "1 error occurred:\n\t* kubernetes_host was unset and could not be determined from environment variables\n\n"
)


class Config(Struct, frozen=True, array_like=True):
    """How the cluster is reached, as it is stored. New fields come last, with defaults."""

    address: str = ""
    authorities_pem: str = ""
    token: str = ""
    ignores_pod: bool = False


class WriteConfig(Struct):
    """The fields of `config`; those that are not sent stay as they are."""

    kubernetes_host: Annotated[
        str | None, Meta(description="The API server; by default that of the pod's cluster.")
    ] = None
    kubernetes_ca_cert: Annotated[
        str | None, Meta(description="Authorities of the API server's certificate, as PEM.")
    ] = None
    service_account_jwt: Annotated[str | None, Meta(description="The token that manages accounts and roles.")] = None
    disable_local_ca_jwt: Annotated[
        bool | None,
        Meta(description="Whether the pod's own authorities and token are left alone where none are given."),
    ] = None


class AskCredentials(Struct):
    """The fields of a request for a token."""

    kubernetes_namespace: Annotated[
        str, Meta(description="The namespace; not needed where the role allows exactly one.")
    ] = ""
    cluster_role_binding: Annotated[bool, Meta(description="Whether the rights hold in the whole cluster.")] = False
    ttl: Annotated[Seconds, Meta(description="How long the token lives; 0 for the role's default.")] = 0
    audiences: Annotated[list[str] | None, Meta(description="Who the token is for.")] = None


class Kubernetes(Engine):
    """Tokens of service accounts, and accounts with roles and bindings that end with their lease."""

    type = "kubernetes"
    calls_outside = True

    @operation("check", read=True)
    def check(self, ctx: Context) -> Response:
        """Tell whether this node runs in a pod whose cluster it can manage without a configuration."""
        del ctx
        missing = [name for name in HOST_VARIABLES if not os.environ.get(name)]
        if missing:
            raise InvalidRequest(f"Missing environment variables: {', '.join(missing)}")
        return Response()

    @operation("config", update=WriteConfig)
    def write_config(self, ctx: Context, body: WriteConfig) -> Response:
        """Set how the cluster is reached."""
        before = ctx.storage.get("config", Config) or Config()
        address = before.address if body.kubernetes_host is None else body.kubernetes_host
        if address:
            address = check_address(address, "kubernetes_host")
        else:
            _own_address()
        config = Config(
            address,
            before.authorities_pem if body.kubernetes_ca_cert is None else body.kubernetes_ca_cert,
            before.token if body.service_account_jwt is None else body.service_account_jwt.strip(),
            before.ignores_pod if body.disable_local_ca_jwt is None else body.disable_local_ca_jwt,
        )
        HttpClient(_settings(config, config.authorities_pem)).check()
        ctx.storage.put("config", config)
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return how the cluster is reached, without the token."""
        config = ctx.storage.get("config", Config)
        if config is None:
            raise NotFound
        return Response(
            {
                "disable_local_ca_jwt": config.ignores_pod,
                "kubernetes_ca_cert": config.authorities_pem,
                "kubernetes_host": config.address,
            }
        )

    @operation("config", delete=True)
    def delete_config(self, ctx: Context) -> Response:
        """Delete the configuration."""
        ctx.storage.delete("config")
        return Response()

    @operation("roles/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        role = changed(ctx.storage.get(_role_path(name), Role) or Role(), body)
        if role.name_template:
            _account_name(ctx, role.name_template, name)
        ctx.storage.put(_role_path(name), role)
        return Response()

    @operation("roles/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = ctx.storage.get(_role_path(name), Role)
        if role is None:
            raise NotFound
        return Response({"name": name.lower(), **described(role)})

    @operation("roles/{name}", delete=True)
    def delete_role(self, ctx: Context, name: str) -> Response:
        """Delete a role. What was made for it lives on until its leases end."""
        ctx.storage.delete(_role_path(name))
        return Response()

    @operation("roles", list=True)
    def list_roles(self, ctx: Context) -> Response:
        """List the roles."""
        names = ctx.storage.list("role")
        if not names:
            raise NotFound
        return Response({"keys": names})

    @operation("creds/{name}", update=AskCredentials)
    async def credentials(self, ctx: MountContext, name: str, body: AskCredentials) -> Response:
        """Return a token of a service account."""
        role = ctx.storage.get(_role_path(name), Role)
        if role is None:
            raise InvalidRequest(f"role '{name.lower()}' does not exist")
        namespace = body.kubernetes_namespace or role.only_namespace
        if not namespace:
            raise InvalidRequest("'kubernetes_namespace' is required unless the role allows exactly one namespace")
        if body.cluster_role_binding and not role.can_bind_cluster:
            raise InvalidRequest("a ClusterRoleBinding cannot ref a Role")
        cluster = await self._cluster(ctx)
        if not role.allows(namespace) and not (
            role.namespace_selector and role.selects(await cluster.namespace_labels(namespace))
        ):
            raise InvalidRequest(
                f"kubernetes_namespace '{namespace}' is not present in role's allowed_kubernetes_namespaces or does not "
                "match role's label selector allowed_kubernetes_namespace_selector"
            )
        account = role.service_account_name or _account_name(ctx, role.name_template or NAME_TEMPLATE, name)
        kinds = role.made_kinds(is_cluster_wide=body.cluster_role_binding)
        made = Made(namespace, account, kinds, ctx.random(16).hex())
        lease = await ctx.begin_lease(made, ttl_seconds=_ttl(ctx, role, body.ttl), is_renewable=False, target="cluster")
        if made.kinds:
            await cluster.make(made, role)
        asked = max(lease.duration_seconds, TOKEN_SECONDS_MIN) if made.kinds else lease.duration_seconds
        audiences = role.token_default_audiences if body.audiences is None else body.audiences
        token, lives_seconds = await cluster.token(namespace, account, asked, audiences)
        if 0 < lives_seconds < lease.duration_seconds:
            ctx.warn(
                f"the created Kubernetes service accout token TTL {format_duration(lives_seconds)} is less than the Vault "
                f"lease TTL {format_duration(lease.duration_seconds)}; capping the lease TTL accordingly"
            )
            lease = lease.ending(ctx.now_ns + lives_seconds * 10**9, ctx.now_ns)
        answer = {
            "service_account_name": account,
            "service_account_namespace": namespace,
            "service_account_token": token,
        }
        return Response(answer, lease=lease)

    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        """Delete what was made."""
        made = lease.read(Made)
        if made.kinds:
            await (await self._cluster(ctx)).remove(made)

    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Refuse: a token's time is fixed."""
        del ctx, lease
        raise InvalidRequest("lease is not renewable")

    async def _cluster(self, ctx: MountContext) -> Cluster:
        config = ctx.storage.get("config", Config)
        if config is None:
            raise InvalidRequest("the engine is not configured: write config")
        authorities, token = config.authorities_pem, config.token
        if ctx.request.namespace and not (token or config.ignores_pod):
            raise InvalidRequest("in a namespace, the engine cannot use the node's token: set service_account_jwt")
        if not config.ignores_pod and not (authorities and token):
            local = await ctx.call(pod_credentials)
            authorities, token = authorities or local.authorities_pem, token or local.token
        settings = _settings(config, authorities)
        return Cluster(ctx.resource("cluster", settings, HttpClient), token)


def _settings(config: Config, authorities_pem: str) -> HttpSettings:
    return HttpSettings(config.address or _own_address(), authorities_pem=authorities_pem)


def _own_address() -> str:
    address = pod_address()
    if not address:
        raise InternalError(_NO_HOST)
    return address


def _role_path(name: str) -> str:
    return f"role/{name.lower()}"


def _ttl(ctx: MountContext, role: Role, asked_seconds: int) -> int:
    """Return the lifetime of a new token; 0 for the mount's default."""
    seconds = asked_seconds or role.token_default_ttl
    if role.token_max_ttl and (seconds or ctx.mount.default_lease_ttl_seconds) > role.token_max_ttl:
        if seconds:
            ctx.warn(
                f"ttl of {format_duration(seconds)} is greater than the role's token_max_ttl of "
                f"{format_duration(role.token_max_ttl)}; capping accordingly"
            )
        return role.token_max_ttl
    return seconds


def _account_name(ctx: Context, template: str, role: str) -> str:
    fields = {"DisplayName": ctx.token.display_name if ctx.token else "", "RoleName": role.lower()}
    return account_text(template, fields, ctx.now_ns, ctx.random)

"""The operations of the kubernetes engine.

A role either issues tokens of an existing service account, or generates an account for each lease, with a binding and
perhaps a Kubernetes role. Only generated objects can be revoked; `cluster.py` deletes them by their uids.

A lease is stored before its objects exist, so it cannot contain their uids. They are stored afterwards, in
`created/<mark>`. The *mark* is a random string that the lease and its objects carry.

If Conclave itself runs in a pod, `config` may leave out the address, the CA and the token, and those of that pod are used.
Only mounts in Conclave's root namespace may use the pod's token. `ctx.request.namespace` is a namespace of Conclave; each
other `namespace` in this file is one of Kubernetes.
"""

import contextlib
import os
from collections.abc import Iterator
from typing import Annotated, Any, Final, override

from msgspec import Meta, Struct, structs

from conclave.engines.kubernetes.cluster import TOKEN_SECONDS_MIN, Cluster, Creation, LeasedObjects, object_name
from conclave.engines.kubernetes.own_account import check_not_own, risks_of_account
from conclave.engines.kubernetes.roles import (
    Role,
    WriteRole,
    changed,
    described,
    parsed_rules,
    parsed_selector,
    risks_of_lifetime,
)
from conclave.engines.kubernetes.upgrades import check_role
from conclave.sdk import (
    MULTILINE,
    Collection,
    Context,
    Engine,
    HeldLease,
    InternalError,
    InvalidRequest,
    Lease,
    MountContext,
    RequestError,
    Response,
    Spelling,
    Step,
    Storage,
    common,
    confidential,
    hints,
    keeps_omitted,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.default_tls import exposure, https_address, is_exposed_http
from conclave.sdk.connectors.deletions import ConnectionDeletion
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings
from conclave.sdk.connectors.kubernetes_client import (
    HOST_VARIABLES,
    bearer_token,
    pod_address,
    pod_credentials,
    server_address,
)
from conclave.sdk.connectors.kubernetes_objects import stored_selector
from conclave.sdk.connectors.usernames import account_text
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import Checked, roles_in
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.engine.risks import Reviewed, Risk
from conclave.sdk.formats import NANOSECONDS, Seconds, format_duration

TARGET: Final = "cluster"
"""The name of the external system in all leases of a mount, by which `delete_config` revokes them."""
NAME_TEMPLATE: Final = (
    '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (unix_time) (random 24)'
    " | truncate 62 | lowercase }}"
)
UIDS_KEPT_SECONDS: Final = 3600
"""How long the uids of a failed request, or of an expired lease that cannot be revoked, are kept."""
_NO_HOST: Final = (
    "1 error occurred:\n\t* kubernetes_host was unset and could not be determined from environment variables\n\n"
)

REPORTED_ROLES: Final = roles_in("role/", area="roles/", is_lower_case=True)
ROLES: Final = Collection("roles/{name}", "role", Role, str.lower)


class Config(Struct, frozen=True, array_like=True):
    """How the cluster is reached, as it is stored. New fields come last, with defaults."""

    address: str = ""
    authorities_pem: str = ""
    token: str = ""
    ignores_pod: bool = False  # `disable_local_ca_jwt`
    written_host: str = ""  # `kubernetes_host` as the client wrote it


class Created(Struct, frozen=True, array_like=True):
    """The uids of a lease's objects, from `Creation.uids`. They are unknown when the lease begins."""

    uids: dict[str, str]
    kept_until_ns: int


@common("kubernetes_host", "kubernetes_ca_cert", "service_account_jwt")
@keeps_omitted
class WriteConfig(Struct):
    """The fields of `config`; those that are not sent stay as they are."""

    kubernetes_host: Annotated[
        str | None, Meta(description="The API server; by default that of the cluster in which Conclave runs.")
    ] = None
    kubernetes_ca_cert: Annotated[
        str | None, Meta(description="CA certificates for the API server, as PEM; the pod's by default."), MULTILINE
    ] = None
    service_account_jwt: Annotated[
        str | None, Meta(description="The token that manages accounts and roles; the pod's by default."), confidential()
    ] = None
    disable_local_ca_jwt: Annotated[
        bool | None,
        Meta(description="Never use the CA certificates and token of Conclave's own pod."),
    ] = None


class CredentialsRequest(Struct):
    """The fields of a request for a token."""

    kubernetes_namespace: Annotated[
        str, Meta(description="Required, unless the role allows exactly one namespace. The account's namespace.")
    ] = ""
    cluster_role_binding: Annotated[
        bool, Meta(description="Create a ClusterRoleBinding instead of a RoleBinding; needs a `ClusterRole`.")
    ] = False
    ttl: Annotated[Seconds, Meta(description="Lifetime of the token; the role's by default.")] = 0
    audiences: Annotated[list[str] | None, Meta(description="The token's audiences; the role's by default.")] = None


def _risks_of_config(ctx: MountContext, path: str) -> Iterator[Risk]:
    config = ctx.storage.get(path, Config)
    if config and is_exposed_http(config.address):
        yield exposure({"kubernetes_host": https_address(config.address)})


def _risks_of_role(ctx: MountContext, name: str) -> Iterator[Risk]:
    role = ROLES.get(ctx, name)
    if role is None or not role.service_account_name:
        return
    risks = list(risks_of_account(_own_token(ctx), role))
    yield from risks
    # A role that should be deleted needs no advice about its lifetime.
    if not any(each.verb == "delete" for each in risks):
        yield from risks_of_lifetime(role, ctx.mount.max_lease_ttl_seconds)


def _as_written(ctx: Context, name: str, shown: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of the write that recovers a role from a snapshot; `shown` is the response to its read.

    A role that was created without `token_max_ttl` has an implied limit (`Role.max_ttl`), and a read shows 0. Writing that 0
    would lift the limit, so the field is left unset.
    """
    role = or_not_found(ROLES.get(ctx, name))
    if role.has_implied_limit and not role.token_max_ttl:
        return shown | {"token_max_ttl": None}
    return shown


class Kubernetes(Engine):
    """Tokens of service accounts, and accounts with roles and bindings that are deleted with their lease."""

    # These attributes describe the engine to the core; `sdk/engine/base.py` explains each of them.
    type = "kubernetes"
    # A grant of the level `use` for a role permits requesting its credentials.
    grantable = (usable("roles/{name}", {"creds/{name}": "update"}),)
    # A request for credentials that has waited for an approval runs only if its role is unchanged.
    subjects = (Subject("creds/{name}", role="roles/"),)
    recoverable = (Recoverable("roles/{name}", fields=_as_written),)
    spellings = (Spelling("creds/{name}", str.lower),)
    reported = (REPORTED_ROLES, Checked(REPORTED_ROLES, Role, check_role))
    reviewed = (Reviewed("config", _risks_of_config), Reviewed(REPORTED_ROLES, _risks_of_role))
    # A restore reports it if it sets the token in `config` back.
    compared = (Compared(Loss.ROOT_CREDENTIALS, "config", Config, lambda config: [config.token]),)
    importer = "conclave.engines.kubernetes.importing:KubernetesImporter"
    calls_outside = True
    # The core regularly calls `sweep` for each record in this directory.
    swept = "created/"

    @operation("check", read=True)
    def check(self, ctx: Context) -> Response:
        """Check that this node runs in a pod, so that `kubernetes_host` can be left out of `config`."""
        del ctx
        missing = [name for name in HOST_VARIABLES if not os.environ.get(name)]
        if missing:
            raise InvalidRequest(f"Missing environment variables: {', '.join(missing)}")
        return Response()

    @operation("config", update=WriteConfig)
    def write_config(self, ctx: Context, body: WriteConfig) -> Response:
        """Set or change the connection to the cluster."""
        before = ctx.storage.get("config", Config) or Config()
        host = body.kubernetes_host
        if host is None:
            host = before.written_host or before.address
        if not host:
            _own_address()  # It raises unless the server runs in a pod.
        token = body.service_account_jwt
        config = Config(
            address=server_address(host) if host else "",
            authorities_pem=before.authorities_pem if body.kubernetes_ca_cert is None else body.kubernetes_ca_cert,
            token=before.token if token is None else bearer_token(token, "service_account_jwt"),
            ignores_pod=before.ignores_pod if body.disable_local_ca_jwt is None else body.disable_local_ca_jwt,
            written_host=host,
        )
        # The first check leaves out the CA, and its failure always rejects the write. So the second can fail only for the CA.
        # Vault stores any text as the CA. Here, an unusable one gets a warning, but must not replace a usable one.
        check_config(structs.replace(config, authorities_pem=""))
        try:
            check_config(config)
        except InvalidRequest as error:
            if _has_usable_authorities(before):
                raise
            ctx.warn(f"the cluster cannot be called until kubernetes_ca_cert is corrected: {error}")
        ctx.storage.put("config", config)
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return how the cluster is reached, without the token."""
        config = or_not_found(ctx.storage.get("config", Config))
        return Response(
            {
                "disable_local_ca_jwt": config.ignores_pod,
                "kubernetes_ca_cert": config.authorities_pem,
                "kubernetes_host": config.written_host or config.address,
            }
        )

    @operation("config", delete=ConnectionDeletion)
    async def delete_config(self, ctx: MountContext, body: ConnectionDeletion) -> Response:
        """Revoke all leases, and then delete the configuration. If a revocation fails, the configuration stays."""
        if ctx.storage.exists("config"):
            async with body.revoking(ctx, TARGET):
                await ctx.atomically(lambda step: step.storage.delete("config"))
        return Response()

    @operation("roles/{name}", update=WriteRole)
    async def write_role(self, ctx: MountContext, name: str, body: WriteRole) -> Step:
        """Create or change a role."""
        selector = rules = None
        if selector_text := body.allowed_kubernetes_namespace_selector:
            selector = await ctx.in_thread(lambda: parsed_selector(selector_text))
        if rules_text := body.generated_role_rules:
            rules = await ctx.in_thread(lambda: parsed_rules(rules_text))
        if body.name_template:
            account_name(ctx, body.name_template, name)  # only as a check: it raises for an unusable template

        def write(step: MountContext) -> Response:
            before = ROLES.get(step, name) or Role(has_implied_limit=body.token_max_ttl is None)
            role = changed(before, body, selector, rules)
            if role.service_account_name:
                check_not_own(_own_token(step), role.service_account_name, role.namespaces)
            step.storage.put(ROLES.path(name), role)
            return Response()

        return write

    @operation("roles/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = or_not_found(ROLES.get(ctx, name))
        return Response({"name": name.lower(), **described(role)})

    delete_role = ROLES.deleter(
        "Delete a role. The objects created for it stay until their leases expire or are revoked."
    )
    list_roles = ROLES.lister("List the roles.")

    @operation("creds/{name}", update=CredentialsRequest)
    @hints(title="Generate credentials")
    async def credentials(self, ctx: MountContext, name: str, body: CredentialsRequest) -> Step:
        """Return a token of a service account."""
        role = ROLES.get(ctx, name)
        if role is None:
            raise InvalidRequest(f"role '{name.lower()}' does not exist")
        ctx.note_use(REPORTED_ROLES, name)
        namespace = body.kubernetes_namespace or role.only_namespace
        if not namespace:
            raise InvalidRequest("'kubernetes_namespace' is required unless the role allows exactly one namespace")
        if body.cluster_role_binding and not role.can_bind_cluster:
            raise InvalidRequest("a ClusterRoleBinding cannot ref a Role")
        cluster = await self._cluster(ctx)
        await _check_namespace(ctx, cluster, role, namespace)
        account = role.service_account_name or account_name(ctx, role.name_template or NAME_TEMPLATE, name)
        check_not_own(_own_token(ctx), account, [namespace])
        kinds = role.generated_kinds(is_cluster_wide=body.cluster_role_binding)
        objects = LeasedObjects(namespace, account, kinds, mark=ctx.random(16).hex())
        lease = await ctx.begin_lease(objects, ttl_seconds=_ttl(ctx, role, body.ttl), is_renewable=False, target=TARGET)
        creation = Creation(cluster, objects)
        try:
            await creation.run(await _with_rules(ctx, role))
            response = await _issued(ctx, cluster, objects, lease, body.audiences or role.token_default_audiences)
        except RequestError:
            # The core revokes the lease of a failed request. Store the uids that are known for that revocation. If this
            # fails, too, the revocation finds the objects by their mark.
            if creation.uids:
                with contextlib.suppress(RequestError):
                    await ctx.atomically(_recording(objects, creation.uids, ctx.now_ns, Response()))
            raise
        return _recording(objects, creation.uids, lease.expires_ns, response)

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step | None:
        objects = lease.read(LeasedObjects)
        if not objects.kinds:  # The token is one of an existing account, and cannot be revoked.
            return None
        created = ctx.storage.get(_created_path(objects), Created)
        uids = {} if created is None else created.uids
        await (await self._cluster(ctx)).remove(objects, uids)

        def forget(step: MountContext) -> Response:
            step.storage.delete(_created_path(objects))
            return Response()

        # Without all uids, the creation has failed. The core revokes such a lease at once, and again when no call can be
        # under way any more. The second revocation needs the record, too, so `sweep` removes it later.
        has_all_uids = all(uids.get(kind) for kind in objects.kinds)
        return forget if has_all_uids else None

    @override
    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove uids that a revocation has left behind."""
        created = storage.get(path, Created)
        if created is not None and created.kept_until_ns <= now_ns:
            storage.delete(path)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Reject: a token's lifetime is fixed."""
        del ctx, lease
        raise InvalidRequest("lease is not renewable")

    async def _cluster(self, ctx: MountContext) -> Cluster:
        config = ctx.storage.get("config", Config)
        if config is None:
            raise InvalidRequest("the engine is not configured: write config")
        authorities = config.authorities_pem
        token = config.token
        check_own_token(ctx, config)
        if not config.ignores_pod and not (authorities and token):
            local = await ctx.call(pod_credentials)
            authorities = authorities or local.authorities_pem
            token = token or local.token
        settings = _settings(config, authorities)
        return Cluster(ctx.resource("cluster", settings, HttpClient), token)


def _own_token(ctx: Context) -> str:
    """Return the token that the mount acts with; empty if it has none.

    This may read the pod's token on the event loop, because that file is in memory.
    """
    config = ctx.storage.get("config", Config) or Config()
    if config.token or config.ignores_pod or ctx.request.namespace:
        return config.token
    try:
        return pod_credentials().token
    except InvalidRequest:
        return ""


async def _check_namespace(ctx: Context, cluster: Cluster, role: Role, namespace: str) -> None:
    if role.allows(namespace):
        return
    if role.namespace_selector:
        selector = role.selector or await stored_selector(ctx, role.namespace_selector)
        if selector.matches(await cluster.namespace_labels(namespace)):
            return
    raise InvalidRequest(
        f"kubernetes_namespace '{namespace}' is not present in role's allowed_kubernetes_namespaces or does not "
        "match role's label selector allowed_kubernetes_namespace_selector"
    )


async def _with_rules(ctx: Context, role: Role) -> Role:
    """Return a role with its parsed rules, even if an older version has stored it."""
    if role.rules is not None or not role.generated_role_rules:
        return role
    return structs.replace(role, rules=await ctx.in_thread(lambda: parsed_rules(role.generated_role_rules)))


async def _issued(
    ctx: Context, cluster: Cluster, objects: LeasedObjects, lease: Lease, audiences: list[str]
) -> Response:
    """Request a token for the account, and return it with a lease that does not outlive it."""
    # Kubernetes issues no token below its minimum. That of a generated account may be longer than the lease, because it ends
    # when the account is deleted.
    requested = max(lease.duration_seconds, TOKEN_SECONDS_MIN) if objects.kinds else lease.duration_seconds
    token, lives_seconds = await cluster.token(objects.namespace, objects.name, requested, audiences)
    if 0 < lives_seconds < lease.duration_seconds:
        ctx.warn(
            f"the created Kubernetes service accout token TTL {format_duration(lives_seconds)} is less than the Vault "
            f"lease TTL {format_duration(lease.duration_seconds)}; capping the lease TTL accordingly"
        )
        lease = lease.ending(ctx.now_ns + lives_seconds * NANOSECONDS, ctx.now_ns)
    response = {
        "service_account_name": objects.name,
        "service_account_namespace": objects.namespace,
        "service_account_token": token,
    }
    return Response(response, lease=lease)


def _recording(objects: LeasedObjects, uids: dict[str, str], expires_ns: int, response: Response) -> Step:
    """Return the step that stores the uids of a lease's objects, and gives this response."""

    def record(step: MountContext) -> Response:
        if uids:
            step.storage.put(_created_path(objects), Created(uids, expires_ns + UIDS_KEPT_SECONDS * NANOSECONDS))
        return response

    return record


def _created_path(objects: LeasedObjects) -> str:
    return f"created/{objects.mark}"


def check_config(config: Config) -> None:
    """Check the address and the authorities, without connecting."""
    HttpClient(_settings(config, config.authorities_pem)).check()


def _has_usable_authorities(config: Config) -> bool:
    try:
        check_config(config)
    except InvalidRequest:
        return False
    return bool(config.authorities_pem)


def _settings(config: Config, authorities_pem: str) -> HttpSettings:
    return HttpSettings(config.address or _own_address(), authorities_pem=authorities_pem)


def check_own_token(ctx: Context, config: Config) -> None:
    """Check that a mount in a namespace does not rely on the node's token."""
    if ctx.request.namespace and not (config.token or config.ignores_pod):
        raise InvalidRequest("in a namespace, the engine cannot use the node's token: set service_account_jwt")


def _own_address() -> str:
    address = pod_address()
    if not address:
        raise InternalError(_NO_HOST)
    return address


def _ttl(ctx: MountContext, role: Role, requested_seconds: int) -> int:
    """Return the lifetime of a new token; 0 for the mount's default."""
    seconds = requested_seconds or role.token_default_ttl
    effective_seconds = seconds or ctx.mount.default_lease_ttl_seconds
    if role.max_ttl and effective_seconds > role.max_ttl:
        if seconds:  # The mount's default is capped without a warning.
            ctx.warn(
                f"ttl of {format_duration(seconds)} is greater than the role's token_max_ttl of "
                f"{format_duration(role.max_ttl)}; capping accordingly"
            )
        return role.max_ttl
    return seconds


def account_name(ctx: Context, template: str, role: str) -> str:
    """Return the name of a generated service account, from a role's template."""
    fields = {"DisplayName": ctx.token.display_name if ctx.token else "", "RoleName": role.lower()}
    return object_name(account_text(template, fields, ctx.wall_ns, ctx.random))

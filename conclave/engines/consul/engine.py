"""Consul: ACL tokens that are deleted with their lease.

A token in Consul has a secret, and an *accessor*: an id by which it is deleted. The engine chooses the accessor, and stores
it in the lease before it asks Consul. So it can delete a token whose response was lost. A *legacy* token comes from the API
that Consul 1.11 has removed. It has no accessor, so the engine chooses its secret instead. `roles.py` has a token's rights.

Source: Vault's page "Consul secrets engine (API)"; Consul's "ACL Token HTTP API".
"""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Annotated, Any, Final, override
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct, structs

from conclave.engines.consul.roles import (
    ROLES,
    Role,
    WriteRole,
    described_role,
    new_role,
    restrictions_of,
    token_fields,
)
from conclave.providers.acl_client import BOOTSTRAP_PATH, Access, AclClient, Id, bootstrap, storable_access
from conclave.sdk import (
    MULTILINE,
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Lease,
    MountContext,
    Response,
    Step,
    Unavailable,
    common,
    confidential,
    hints,
    kept_while,
    one_of,
    operation,
)
from conclave.sdk.connectors.default_tls import exposure, host_in, https_address, is_exposed_http, tls_advice
from conclave.sdk.crypto import new_uuid
from conclave.sdk.engine import Match
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.engine.risks import Reviewed, Risk
from conclave.sdk.fields.restrictions import with_restrictions
from conclave.sdk.fields.stored_fields import KeepStored, with_stored
from conclave.sdk.formats import clean_value, shown_address

HEADER: Final = "X-Consul-Token"
DEFAULT_ADDRESS: Final = "127.0.0.1:8500"
TARGET: Final = "consul"
_NO_SUCH_TOKEN: Final = (b"Cannot find token", b"Consul Enterprise feature")
"""Texts in the response to a deletion whose token does not exist. They also appear if the engine's own token is unknown."""
_REMOVED_API: Final = frozenset({404, 405, 410})
"""The statuses by which a server shows that it lacks the legacy API."""
REPORTED_ROLES: Final = roles_in("role/", area="roles/")


class Config(Struct, frozen=True, array_like=True):
    """The stored settings; `address` and `scheme` are as they were written. New fields come last, with defaults."""

    address: str
    scheme: str
    access: Access


class Token(Struct, frozen=True, array_like=True):
    """The data of a lease.

    Attributes:
        role: empty in leases of early versions of Vault.
        id: the accessor; the secret of a legacy token.
    """

    role: str
    id: str
    is_legacy: bool = False
    namespace: str = ""
    partition: str = ""

    def __repr__(self) -> str:
        return f"Token({self.role!r})"


class _Created(Struct):
    AccessorID: Id
    SecretID: Id
    Local: bool = False
    Namespace: str = ""
    Partition: str = ""


class _CreatedLegacy(Struct):
    ID: Id


# `common` names the fields that a form shows first. With `kept_while`, a form keeps a field's stored value while the named
# fields are unchanged. The server's own rule for that is in `_keepable`.
@common("address", "scheme", "token")
class WriteAccess(Struct):
    """The fields of `config/access`; each write replaces all of them."""

    address: Annotated[str, Meta(description=f"Host and port of a Consul agent; {DEFAULT_ADDRESS} by default.")] = ""
    scheme: Annotated[
        str | None,
        Meta(
            description="`http` by default for a local agent. Another host gets `https`, unless `address` has a scheme."
        ),
        one_of("http", "https"),
    ] = None
    token: Annotated[
        str,
        Meta(description="A token that may write ACLs. Without one, the engine bootstraps the ACLs of a new cluster."),
        confidential(),
        kept_while("address", "scheme", "ca_cert"),
    ] = ""
    ca_cert: Annotated[str, Meta(description="CA certificates for the agent, as PEM."), MULTILINE, kept_while()] = ""
    client_cert: Annotated[str, Meta(description="A client certificate, as PEM."), MULTILINE, kept_while()] = ""
    client_key: Annotated[
        str, Meta(description="The key of `client_cert`, as PEM."), confidential(), MULTILINE, kept_while()
    ] = ""
    keep_stored: KeepStored = []


def _risks_of_access(ctx: Context, path: str) -> Iterator[Risk]:
    # For `conclave report`: plain HTTP to another host, with the fields of the write that switches to HTTPS. The stored token
    # is not kept for a new address, so the operator has to fill in TOKEN.
    config = ctx.storage.get(path, Config)
    if config and is_exposed_http(config.access.url):
        secured = {"address": https_address(config.access.url), "scheme": "https", "token": "TOKEN"}
        yield exposure(secured | {"keep_stored": "ca_cert,client_cert,client_key"})


class Consul(Engine):
    """ACL tokens of Consul."""

    type = "consul"
    # `access grant` offers the level `use` for a role, which permits reading its `creds/`.
    grantable = (usable("roles/{name}", {"creds/{name}": "read"}),)
    # A request for credentials that has waited for an approval runs only if its role has not changed meanwhile.
    subjects = (Subject("creds/{name}", role="roles/"),)
    # Roles can be read in a loaded snapshot, and copied from there to the live state.
    recoverable = (Recoverable("roles/{name}"),)
    # Reports list the roles, and check the connection for unsafe settings.
    reported = (REPORTED_ROLES,)
    reviewed = (Reviewed("config/access", _risks_of_access),)
    # A restore reports it if it sets back the engine's own token.
    compared = (Compared(Loss.ROOT_CREDENTIALS, "config/access", Config, lambda config: [config.access.token]),)
    importer = "conclave.engines.consul.importing:ConsulImporter"
    # The engine's coroutines end by the request's deadline, and a disabled mount stays until its tokens are deleted.
    calls_outside = True

    @operation("config/access", update=WriteAccess)
    @hints(title="Connection")
    async def configure(self, ctx: MountContext, body: WriteAccess) -> Step:
        """Set or replace the connection to Consul."""
        stored = ctx.storage.get("config/access", Config)
        body = _with_scheme(ctx, body, stored)
        # Each field that `keep_stored` names gets its stored value.
        config = new_config(with_stored(body, body.keep_stored, _keepable(ctx, body)))
        access = storable_access(ctx, config.access, stored.access if stored else None)
        if not access.token:  # `bootstrap` keeps the new token at `BOOTSTRAP_PATH` until `keep` stores it.
            access = structs.replace(access, token=await bootstrap(ctx, HEADER, access))

        def keep(step: MountContext) -> Response:
            step.storage.put("config/access", structs.replace(config, access=access))
            step.storage.delete(BOOTSTRAP_PATH)
            return Response()

        return keep

    @operation("config/access", read=True)
    @hints(title="Connection")
    def read_access(self, ctx: Context) -> Response:
        """Return the address of Consul."""
        config = _config(ctx)
        return Response({"address": shown_address(config.address), "scheme": config.scheme})

    @operation("roles/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or replace a role, but keep omitted restrictions. A `client` role needs a policy, role or identity."""
        if stored := ROLES.get(ctx, name):
            # An omitted field keeps its stored value if its default could allow more, such as `max_ttl` or the namespace.
            body = with_restrictions(ctx, body, restrictions_of(stored, body))
        ctx.storage.put(ROLES.path(name), new_role(body))
        return Response()

    read_role = ROLES.reader("Return a role.", described_role)
    delete_role = ROLES.deleter("Delete a role. Its tokens stay until their leases expire or are revoked.")
    list_roles = ROLES.lister("List the roles.")

    # This read stores a lease, so it runs on the leader (`writes=True`).
    @operation("creds/{name}", read=True, writes=True)
    @hints(title="Generate a token")
    async def credentials(self, ctx: MountContext, name: str) -> Response:
        """Create a token for a role; it is deleted when its lease expires or is revoked."""
        role = ROLES.get(ctx, name)
        if role is None:
            raise InvalidRequest(f'role "{name}" not found')
        ctx.note_use(REPORTED_ROLES, name)
        _config(ctx)  # Without a connection, this raises before a lease begins.
        token = Token(
            role=name,
            id=new_uuid(ctx.random),
            is_legacy=role.is_legacy,
            namespace=role.namespace,
            partition=role.partition,
        )
        description = f"Vault {name} {ctx.token.display_name if ctx.token else ''} {ctx.wall_ns}"
        lease = await ctx.begin_lease(
            token, ttl_seconds=role.ttl_seconds, max_ttl_seconds=role.max_ttl_seconds, target=TARGET
        )
        create = _create_legacy if token.is_legacy else _create
        return Response(await create(_client(ctx), role, token.id, description), lease=lease)

    @override
    def unused_fields(self, ctx: Context, route: Match, body: Any) -> Iterable[str]:
        # In the write of a role, `ttl` overrides its older name `lease`. Other writes have neither field.
        return () if getattr(body, "ttl", None) is None else ("lease",)

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        token = lease.read(Token)
        delete = _delete_legacy if token.is_legacy else _delete
        await delete(_client(ctx), token)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew the lease; the token has no expiry time of its own."""
        name = lease.read(Token).role
        role = ROLES.get(ctx, name) if name else Role()
        if role is None:
            raise InvalidRequest(f'issuing role "{name}" not found')
        return ctx.renewed(lease, ttl_seconds=role.ttl_seconds, max_ttl_seconds=role.max_ttl_seconds)


def new_config(sent: WriteAccess) -> Config:
    """Return the settings that fields describe. TLS is used if either the address or the scheme asks for it."""
    address = clean_value(sent.address)
    if sent.scheme not in {None, "", "http", "https"}:
        raise InvalidRequest('scheme must be "http" or "https"')
    url = address or DEFAULT_ADDRESS
    if "://" not in url:
        url = f"http://{url}"
    scheme, _, place = url.partition("://")
    if scheme.lower() == "http" and sent.scheme == "https":
        scheme = "https"
    access = Access(f"{scheme}://{place}", sent.token, sent.ca_cert, sent.client_cert, sent.client_key)
    return Config(address, "http" if sent.scheme is None else sent.scheme, access)


def _with_scheme(ctx: Context, sent: WriteAccess, stored: Config | None) -> WriteAccess:
    """Return the fields with the scheme that applies."""
    # If neither `scheme` nor the address names one, a local agent gets HTTP, and another host gets HTTPS. The exception is a
    # stored connection that already uses HTTP with that host (`sdk/connectors/default_tls.py`).
    if sent.scheme:
        return sent
    config = new_config(sent)
    if "://" not in sent.address and is_exposed_http(config.access.url) and not _keeps_http(stored, config):
        ctx.advise("scheme is https" + tls_advice("ca_cert", "scheme=http"))
        return structs.replace(sent, scheme="https")
    return structs.replace(sent, scheme=config.scheme)


def _keeps_http(stored: Config | None, config: Config) -> bool:
    """Tell whether a write without any scheme leaves a stored connection on plain HTTP: only if the host stays the same."""
    # If the stored address has a scheme, the write removes it. An operator who removes `http://` no longer opts out of TLS.
    if stored is None or "://" in stored.address:
        return False
    return is_exposed_http(stored.access.url) and host_in(stored.access.url) == host_in(config.access.url)


def _keepable(ctx: Context, sent: WriteAccess) -> dict[str, str]:
    """Return the stored values that a write may name in `keep_stored` instead of sending them again."""
    # The token is sent to the server, so it is kept only if address, scheme and CA stay the same. Otherwise a client could
    # have it sent to a server of its own. The client key is never sent, so the fields of TLS can always be kept.
    before = ctx.storage.get("config/access", Config)
    if before is None:
        return {}
    access = before.access
    tls = {"ca_cert": access.ca_cert, "client_cert": access.client_cert, "client_key": access.client_key}
    has_same_ca = "ca_cert" in sent.keep_stored or sent.ca_cert == access.ca_cert
    has_same_address = (clean_value(sent.address), sent.scheme) == (before.address, before.scheme)
    if has_same_ca and has_same_address:
        return tls | {"token": access.token}
    return tls


def _config(ctx: Context) -> Config:
    config = ctx.storage.get("config/access", Config)
    if config is None:
        raise InvalidRequest(
            "access credentials for the backend itself haven't been configured; please configure them at the "
            "'/config/access' endpoint"
        )
    return config


def _client(ctx: MountContext) -> AclClient:
    return ctx.resource(TARGET, _config(ctx).access, partial(AclClient, HEADER))


async def _create(client: AclClient, role: Role, accessor: str, description: str) -> dict[str, object]:
    reply = await client.call(
        "PUT", "token", {"AccessorID": accessor, "Description": description, **token_fields(role)}
    )
    if not reply.is_success:
        raise InvalidRequest(client.complaint(reply))
    created = reply.read(_Created)
    if created.AccessorID != accessor:
        raise Unavailable("Consul returned another token than the requested one")
    return {
        "accessor": accessor,
        "consul_namespace": created.Namespace,
        "local": created.Local,
        "partition": created.Partition,
        "token": created.SecretID,
    }


async def _create_legacy(client: AclClient, role: Role, secret: str, description: str) -> dict[str, object]:
    fields = {"ID": secret, "Name": description, "Type": role.token_type, "Rules": role.rules.decode(errors="replace")}
    reply = await client.call("PUT", "create", fields)
    if not reply.is_success:
        raise InvalidRequest(client.complaint(reply, secret))
    if secret != reply.read(_CreatedLegacy).ID:
        raise Unavailable("Consul returned another token than the requested one")
    return {"token": secret}


async def _delete(client: AclClient, token: Token) -> None:
    query = urlencode(
        {name: value for name, value in (("ns", token.namespace), ("partition", token.partition)) if value}
    )
    reply = await client.call("DELETE", f"token/{quote(token.id, safe='')}{'?' if query else ''}{query}")
    if any(words in reply.body for words in _NO_SUCH_TOKEN):
        # This proves that the token is gone only if Consul still knows the engine's own token.
        reply = await client.call("GET", "token/self")
    client.check_revocation(reply)


async def _delete_legacy(client: AclClient, token: Token) -> None:
    """Delete a legacy token by its secret."""
    reply = await client.call("PUT", f"destroy/{quote(token.id, safe='')}")
    if reply.status not in _REMOVED_API:
        client.check_revocation(reply, token.id)
        return
    # The server lacks the legacy API, but may still have the token. If so, a lookup with the token's own secret returns an
    # accessor, by which the current API deletes it.
    reply = await client.call("GET", "token/self", token=token.id)
    if b"ACL not found" not in reply.body:
        client.check_revocation(reply, token.id)
        await _delete(client, Token(token.role, reply.read(_Created).AccessorID))

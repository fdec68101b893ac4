"""oidc/client, oidc/assignment: the applications for which Conclave is the OIDC provider, and who may sign in to them.

A *client* is such an application. A `confidential` client gets a secret, and a `public` one does not. An *assignment* is a
named list of entities and groups, and a client names the assignments whose users may sign in. `records.py` stores both.
"""

import re
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, field, structs

from conclave.engines.identity.oidc.keys import save_with_key
from conclave.engines.identity.oidc.records import ALLOW_ALL, CONFIDENTIAL, PUBLIC, Assignment, Client, Key
from conclave.engines.identity.records import in_pieces
from conclave.engines.identity.settings import Duration, Name, Names, shown, updated
from conclave.sdk import (
    ENTITY_IDS,
    GROUP_IDS,
    NOT_SECRET,
    Context,
    Engine,
    InvalidRequest,
    Later,
    Page,
    Response,
    Step,
    common,
    keeps_omitted,
    list_details,
    one_of,
    operation,
    refers_to,
    reset_by,
)
from conclave.sdk.crypto import new_base62

_REDIRECT_URI: Final = re.compile(r"(?!javascript:|data:)[a-z][a-z0-9+.-]*:\S+", re.IGNORECASE)
"""An absolute address with any scheme but `javascript:` and `data:`."""


@common("redirect_uris", "assignments", "client_type", "key")
class WriteClient(Struct):
    """The settings of a client; missing ones stay unchanged."""

    client_type: Annotated[
        Name,
        Meta(description="`public`, or `confidential` by default; cannot be changed."),
        one_of(CONFIDENTIAL, PUBLIC),
    ] = ""
    key: Annotated[
        Name,
        Meta(description="The signing key; `default` by default. Cannot be changed."),
        NOT_SECRET,
        refers_to("oidc/key"),
    ] = ""
    redirect_uris: Annotated[Names | None, Meta(description="Addresses to which browsers may return.")] = None
    assignments: Annotated[
        Names | None,
        Meta(description="The assignments whose users may sign in; `allow_all`: everyone."),
        refers_to("oidc/assignment"),
    ] = None
    id_token_ttl_seconds: Annotated[
        Duration, Meta(description="Lifetime of ID tokens; `24h` by default."), reset_by("24h")
    ] = field(default=0, name="id_token_ttl")
    access_token_ttl_seconds: Annotated[
        Duration, Meta(description="Lifetime of access tokens; `24h` by default."), reset_by("24h")
    ] = field(default=0, name="access_token_ttl")
    authorization_code: Annotated[bool | None, Meta(description="Whether users may sign in; `true` by default.")] = None
    client_credentials: Annotated[bool | None, Meta(description="Whether the client may get tokens for itself.")] = None


@keeps_omitted
class WriteAssignment(Struct):
    """The users of applications; missing fields stay unchanged."""

    entity_ids: Annotated[Names | None, Meta(description="Entities that may sign in."), ENTITY_IDS] = None
    group_ids: Annotated[
        Names | None, Meta(description="Groups that may sign in, including their subgroups."), GROUP_IDS
    ] = None


class ClientOperations(Engine):
    @operation("oidc/client", list=Page)
    def list_clients(self, ctx: Context, body: Page) -> Later:
        """List the clients, without their secrets."""
        return _listed(ctx, body)

    @operation("oidc/client/{name}", read=True)
    def read_client(self, ctx: Context, name: str) -> Response:
        """Show a client, with its secret."""
        client = Client.at_path(ctx, name)
        return Response(_described(client) | ({"client_secret": client.client_secret} if client.client_secret else {}))

    @operation("oidc/client/{name}", update=WriteClient)
    async def write_client(self, ctx: Context, name: str, body: WriteClient) -> Step:
        """Create or change a client."""
        # If the client's signing key has no key pairs yet, this first generates and stores them. It calls `_configured` once
        # to learn the key, and again in the step that stores the client.
        return await save_with_key(ctx, lambda step: _configured(step, name, body))

    @operation("oidc/client/{name}", delete=True)
    def delete_client(self, ctx: Context, name: str) -> Response:
        """Remove a client."""
        return Client.delete(ctx, name)

    @operation("oidc/assignment", list=Page)
    def list_assignments(self, ctx: Context, body: Page) -> Response:
        """List the assignments."""
        return Assignment.listing(ctx, body)

    @operation("oidc/assignment/{name}", read=True)
    def read_assignment(self, ctx: Context, name: str) -> Response:
        """Show an assignment."""
        return Response(shown(Assignment.at_path(ctx, name), WriteAssignment))

    @operation("oidc/assignment/{name}", update=WriteAssignment)
    def write_assignment(self, ctx: Context, name: str, body: WriteAssignment) -> Response:
        """Create or change an assignment: the users who may sign in to an OIDC client."""
        if name == ALLOW_ALL:
            raise InvalidRequest(f'modification of assignment "{name}" not allowed')
        return updated(Assignment.find(ctx, name) or Assignment(name), body).save(ctx)

    @operation("oidc/assignment/{name}", delete=True)
    def delete_assignment(self, ctx: Context, name: str) -> Response:
        """Remove an assignment that no client uses."""
        return Assignment.delete(ctx, name)


async def _listed(ctx: Context, page: Page) -> Response:
    # `in_pieces` lets other requests run in between, so a listed client may have been deleted when it is read.
    clients = (Client.find(ctx, name) for name in Client.names(ctx, page))
    return list_details({client.name: _described(client) async for client in in_pieces(clients) if client}, page)


def _described(client: Client) -> dict[str, Any]:
    return shown(client, WriteClient) | {"client_id": client.client_id}


def _configured(ctx: Context, name: str, body: WriteClient) -> Client:
    """Return the client as a write would leave it, without storing it."""
    before = Client.find(ctx, name)
    client = updated(before or Client(name, client_id=new_base62(ctx.random, 32)), body)
    if client.client_type not in (CONFIDENTIAL, PUBLIC):
        raise InvalidRequest(f'invalid client_type "{client.client_type}"')
    for fixed in ("key", "client_type"):
        if before is not None and getattr(client, fixed) != getattr(before, fixed):
            raise InvalidRequest(f"{fixed} modification is not allowed")
    if client.id_token_ttl_seconds > Key.known(ctx, client.key).verification_ttl_seconds:
        raise InvalidRequest(
            "a client's id_token_ttl cannot be greater than the verification_ttl of the key it references"
        )
    if not all(map(_REDIRECT_URI.fullmatch, client.redirect_uris)):
        raise InvalidRequest("redirect_uris must be absolute addresses, such as https://app.example.com/callback")
    if client.client_type == PUBLIC and client.client_credentials:
        raise InvalidRequest("a public client has no secret, and cannot use client_credentials")
    if before is None and client.client_type == CONFIDENTIAL:
        return structs.replace(client, client_secret="hvo_secret_" + new_base62(ctx.random, 64))
    return client

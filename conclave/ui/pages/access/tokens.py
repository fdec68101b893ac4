"""Tokens: list, look up, create, renew and revoke.

The URL of a token's page has its accessor, which is useless without a policy for it. The token itself is never in a URL, and
is shown only on the page that has just created it.
"""

from typing import Any, Final

from starlette.responses import Response

from conclave.formats.text import clean_value, one_word
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui import filters
from conclave.ui.client import Listing, Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.mounts import Mount
from conclave.ui.navigation import PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.access import related
from conclave.ui.pages.access.related import Details
from conclave.ui.routing import action, page

_MOUNT: Final = Mount("auth/token/", "auth/token")
_ACCESSORS: Final = "auth/token/accessors/"
_CREATE: Final = "auth/token/create"
_CREATE_ORPHAN: Final = "auth/token/create-orphan"
_LOOKUP: Final = "auth/token/lookup"
_LOOKUP_ACCESSOR: Final = "auth/token/lookup-accessor"
_RENEW: Final = "auth/token/renew-accessor"
_REVOKE: Final = "auth/token/revoke-accessor"
_ROLES: Final = "auth/token/roles/"


@page("auth/token/accessors")
@action("auth/token/accessors", "lookup")
async def list_tokens(ctx: PageContext) -> Response:
    permissions = await ctx.api.permissions(
        [PERSON, _ACCESSORS, _CREATE, _CREATE_ORPHAN, _LOOKUP, _LOOKUP_ACCESSOR, _ROLES]
    )
    form = Form([Field("token", description="Paste a token or an accessor.", is_required=True)])
    if ctx.is_post and (values := form.take(ctx)):
        token = await _find(ctx, permissions, one_word(values["token"]))
        if token is None:
            form.reject(InvalidRequest("no such token: it is mistyped, has expired or was revoked"), "token")
        elif token["accessor"] and permissions.allows(_LOOKUP_ACCESSOR, "update"):
            return ctx.redirect(ctx.url(_ACCESSORS + token["accessor"]))
        else:  # There is no page to lead to: a batch token has no accessor, or the lookup by accessor is denied.
            return await _render_token(ctx, token, related.renewal_form())
    can_list = permissions.allows_with_sudo(_ACCESSORS, "list")
    after = ctx.query.get("after", "")
    name = clean_value(ctx.query.get("name", ""))
    person = answers.Answer()
    if name:  # The list is filtered to one person's tokens, which `PERSON` (`sys/access/show`) returns.
        person = await answers.ask(ctx, PERSON, {"name": name})
        accessors, next_after = related.page_of(ctx, (each["accessor"] for each in person.data.get("tokens", ())))
        listing = Listing(accessors, {}, next_after=next_after)
    elif can_list:
        listing = await ctx.api.listing(_ACCESSORS, after, related.ROWS_MAX)
    else:
        listing = Listing([], {}, next_after="")
    can_open = permissions.allows(_LOOKUP_ACCESSOR, "update")
    return ctx.render(
        "access/tokens.html",
        status=max(form.status, person.status),  # An error of the form or of the filter outranks 200.
        name=name,
        person=person,
        form=form,
        listing=listing,
        tokens=await related.look_up_all(ctx, _LOOKUP_ACCESSOR, "accessor", listing.names if can_open else ()),
        own_accessor=await _own_accessor(ctx),
        can_list=can_list,
        can_filter=can_list and permissions.allows(PERSON, "read"),
        can_look_up=can_open or permissions.allows(_LOOKUP, "update"),
        can_create=permissions.allows(_CREATE, "update") or permissions.allows(_CREATE_ORPHAN, "update"),
        can_list_roles=permissions.allows(_ROLES, "list"),
    )


async def _find(ctx: PageContext, permissions: Permissions, text: str) -> Details | None:
    """Look up a text as a token, then as an accessor."""
    lookups = []
    if permissions.allows(_LOOKUP, "update"):
        lookups.append((_LOOKUP, "token"))
    if permissions.allows(_LOOKUP_ACCESSOR, "update"):
        lookups.append((_LOOKUP_ACCESSOR, "accessor"))
    if not lookups:
        raise PermissionDenied(f"your token may not update {_LOOKUP}")
    if not text:  # Without a text, the API would look up the caller's token.
        return None
    for path, field in lookups:
        if found := await related.look_up_all(ctx, path, field, [text]):  # A failed lookup gives an empty result.
            return found[text] | {"id": ""}  # The id is the token itself, which the page must not have.
    return None


@page("auth/token/accessors/{accessor}")
@action("auth/token/accessors/{accessor}", "renew")
async def show_token(ctx: PageContext, accessor: str) -> Response:
    form = related.renewal_form()
    if ctx.is_post and (values := form.take(ctx)) is not None:
        reply = await form.send(ctx, _RENEW, {"accessor": accessor, **values})
        if reply and reply.auth:
            notice = f"Renewed the token for {filters.duration(reply.auth['lease_duration'])}."
            return ctx.redirect(ctx.url(ctx.path), notice, reply.warnings)
    try:
        token = (await ctx.api.write(_LOOKUP_ACCESSOR, {"accessor": accessor})).data
    except InvalidRequest:
        raise NotFound("no token has this accessor; it may have expired or been revoked") from None
    return await _render_token(ctx, token, form)


@action("auth/token/accessors/{accessor}", "revoke")
async def revoke_token(ctx: PageContext, accessor: str) -> Response:
    reply = await ctx.api.write(_REVOKE, {"accessor": accessor})
    return ctx.redirect(ctx.url(_ACCESSORS), "Revoked the token.", reply.warnings)


async def _render_token(ctx: PageContext, token: Details, form: Form) -> Response:
    policies = token["policies"] or []
    inherited = token.get("identity_policies", [])
    names = [*policies, *inherited]
    entity_path = f"identity/entity/id/{token['entity_id']}"
    permissions = await ctx.api.permissions(
        [PERSON, _LOOKUP_ACCESSOR, _RENEW, _REVOKE, entity_path, *related.policy_paths(names)]
    )
    entity_link = await _entity_link(ctx, permissions, token["entity_id"], entity_path)
    is_local = token.get("namespace_path", "").strip("/") == ctx.namespace
    if is_local:
        links = await related.policy_links(ctx, permissions, names)
    else:  # The token's policies are in its own namespace; here, the same names mean other policies.
        links = [related.Link(name) for name in names]
    has_accessor = bool(token["accessor"])
    # The renewal form is handled by `show_token`, so it works only if the viewer can open the token's own page.
    has_own_page = has_accessor and permissions.allows(_LOOKUP_ACCESSOR, "update")
    return ctx.render(
        "access/token.html",
        status=form.status,
        token=token,
        form=form,
        policies=[link for link in links if link.text in policies],
        identity_policies=[link for link in links if link.text in inherited],
        entity=entity_link,
        person_address=answers.person_address(ctx, permissions, token["entity_id"] if is_local else ""),
        is_own=has_accessor and token["accessor"] == await _own_accessor(ctx),
        can_renew=has_own_page and token.get("renewable") and permissions.allows(_RENEW, "update"),
        can_revoke=has_accessor and permissions.allows(_REVOKE, "update"),
    )


async def _entity_link(ctx: PageContext, permissions: Permissions, entity_id: str, path: str) -> related.Link:
    """Return a link to the entity at a path; only its id if the record cannot be read."""
    if entity_id:
        records = await related.read_all(ctx, permissions, [path])
        if entity := records.get(path):
            return related.Link(filters.known_as(entity), ctx.url(path))
    return related.Link(entity_id)


async def _own_accessor(ctx: PageContext) -> str:
    return str((await ctx.api.try_read("auth/token/lookup-self") or {}).get("accessor", ""))


@page("auth/token/create")
@page("auth/token/create/{role}")
@action("auth/token/create", "create")
@action("auth/token/create/{role}", "create")
async def create_token(ctx: PageContext, role: str = "") -> Response:
    permissions = await ctx.api.permissions([_CREATE_ORPHAN, _LOOKUP_ACCESSOR, _ROLES])
    form = await _creation_form(ctx, permissions, role)
    await form.load(ctx)
    if ctx.is_post and (values := form.take(ctx)) is not None:
        reply = await form.send(ctx, _creation_path(permissions, role, values), values)
        if reply and reply.auth:
            can_open = reply.auth["accessor"] and permissions.allows(_LOOKUP_ACCESSOR, "update")
            return ctx.render("access/token_created.html", auth=reply.auth, warnings=reply.warnings, can_open=can_open)
    return ctx.render("access/token_new.html", status=form.status, form=form, role=role)


async def _creation_form(ctx: PageContext, permissions: Permissions, role: str) -> Form:
    # The form has the fields of `auth/token/create`. Unless the URL already names a role, it gets two fields of its own,
    # `orphan` and `role`, by which `_creation_path` chooses the route.
    extra = []
    if not role:
        orphan = "It has no parent, so it outlives your token. With a role, the role decides."
        extra.append(Field("orphan", "boolean", description=orphan, default=False))
        if role_field := await _role_field(ctx, permissions):
            extra.append(role_field)
    first = ("display_name", "policies", "ttl", "role", "orphan")
    return Form.of(_MOUNT, "create", extra=extra, without=("id", "lease", "no_parent"), first=first)


async def _role_field(ctx: PageContext, permissions: Permissions) -> Field | None:
    """Return the field for a token role; None if there are no roles.

    It offers a choice if one page of the listing has all roles. Otherwise the person types the name.
    """
    choices: tuple[str, ...] = ()
    if permissions.is_known and permissions.allows(_ROLES, "list"):
        roles = await ctx.api.listing(_ROLES)
        if not roles.names:
            return None
        if not roles.next_after:
            choices = tuple(roles.names)
    return Field("role", description="A token role, which sets limits and defaults.", choices=choices)


def _creation_path(permissions: Permissions, role: str, values: dict[str, Any]) -> str:
    """Return the path that creates a token, and replace the page's own fields in `values` with those of the API."""
    role = values.pop("role", role)
    is_orphan = values.pop("orphan", False)
    if is_orphan and not role and permissions.allows(_CREATE_ORPHAN, "update"):
        return _CREATE_ORPHAN
    if is_orphan:
        values["no_parent"] = True
    return f"{_CREATE}/{role}" if role else _CREATE

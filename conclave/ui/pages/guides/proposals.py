"""Fills the forms for new database connections and new roles with values that work as they are.

These forms are generated from the engines' declarations (`pages/declared/`). But the API's defaults often give a connection
or a role that cannot be used. So these routes replace the generated ones, and pass *proposals*: initial values of the
fields.

In some forms, one field decides which other fields and proposals apply, such as the `plugin_name` of a connection. These use
the template `_VARYING`, and name that field in `deciding`. When the person changes it, a script fetches the form again, and
keeps the fields that the person has edited. The template gets the proposals as `samples`, to tell which fields those are.
"""

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec import structs
from starlette.responses import Response

from conclave.engines import DATABASES
from conclave.sdk.databases import Plugin
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.registry import NotLoaded
from conclave.ui.context import PageContext
from conclave.ui.pages.declared import lists, records
from conclave.ui.pages.declared.outline import Collection
from conclave.ui.pages.declared.places import Place
from conclave.ui.pages.engines.certificates import describe
from conclave.ui.pages.engines.rights import Rights
from conclave.ui.pages.engines.ssh import public_key_of
from conclave.ui.routing import action, page
lazy from conclave.engines.database.fields import OWN_FIELDS

CERTIFICATE_SECONDS: Final = (30 * 86_400, 7 * 86_400, 86_400, 3600, 60)
"""The proposed `ttl` of a pki role is the first of these that is at most half of the default issuer's remaining lifetime, and
within the mount's default and maximum lifetimes."""
_VARYING: Final = "engines/form.html"


@page("config", view="new", engine="database")
@action("config", "create-record", engine="database")
async def new_connection(ctx: PageContext) -> Response:
    place, connections, declared = _collection(ctx, "config")
    name = _chosen(ctx, "plugin_name")
    name = name if name in DATABASES else next(iter(DATABASES))
    plugin = await _plugin(name)
    fields = _fields_for(plugin, declared, saved={})
    proposed = {**plugin.samples, "plugin_name": name, "allowed_roles": "*"}
    return await lists.new_page(
        place, connections, fields, proposed, _VARYING, samples=proposed, deciding="plugin_name"
    )


@page("config/{name}", view="edit", engine="database")
@action("config/{name}", "save-record", engine="database")
async def edit_connection(ctx: PageContext, name: str) -> Response:
    place, connections, declared = _collection(ctx, "config")
    assert connections.item is not None, "the engine declares it"
    record = records.Record(place, connections.item, connections, name)
    saved = await record.load()
    plugin = await _plugin(_chosen(ctx, "plugin_name") or saved["plugin_name"])
    fields = _fields_for(plugin, declared, saved["connection_details"])
    return await records.edit_page(record, fields)


@page("roles", view="new", engine="database")
@page("static-roles", view="new", engine="database")
@action("roles", "create-record", engine="database")
@action("static-roles", "create-record", engine="database")
async def new_database_role(ctx: PageContext) -> Response:
    place, roles, declared = _collection(ctx, ctx.path.removeprefix(ctx.mount.path))
    # The proposed statements depend on the plugin of the role's connection: the chosen one, or else the mount's first. If
    # the token cannot read that connection, the form has no proposals of a plugin.
    name = _chosen(ctx, "db_name")
    connection = None
    with suppress(InvalidRequest, PermissionDenied):
        if not name and (await Rights.of(ctx, ["config/"])).allows("config/", "list"):
            names = (await ctx.api.listing(place.whole("config/"), limit=1)).names
            name = names[0] if names else ""
        if name and (await Rights.of(ctx, [f"config/{name}"])).allows(f"config/{name}", "read"):
            connection = await ctx.api.try_read(place.whole(f"config/{name}"))
    plugin = await _plugin((connection or {}).get("plugin_name", ""))
    proposed = {**plugin.samples, "db_name": name, "default_ttl": "1h", "rotation_period": "1d"}
    return await lists.new_page(place, roles, declared, proposed, _VARYING, samples=proposed, deciding="db_name")


@page("roles", view="new", engine="pki")
@action("roles", "create-record", engine="pki")
async def new_pki_role(ctx: PageContext) -> Response:
    longest = float(CERTIFICATE_SECONDS[0])
    with suppress(InvalidRequest):  # there is no default issuer
        if issuer := await ctx.api.try_read(f"{ctx.mount.path}issuer/default/json"):
            longest = (describe(issuer["certificate"]).summary.not_after - time.time()) / 2
    mount = await ctx.api.read(f"sys/internal/ui/mounts/{ctx.mount.path}")
    longest = min(longest, mount["config"]["default_lease_ttl"], mount["config"]["max_lease_ttl"])
    ttl = next((each for each in CERTIFICATE_SECONDS if each <= longest), CERTIFICATE_SECONDS[-1])
    proposed = {"ttl": ttl, "allowed_domains": "example.com", "allow_subdomains": True, "allow_bare_domains": True}
    place, roles, declared = _collection(ctx, "roles")
    return await lists.new_page(place, roles, declared, proposed)


@page("roles", view="new", engine="ssh")
@action("roles", "create-record", engine="ssh")
async def new_ssh_role(ctx: PageContext) -> Response:
    place, roles, declared = _collection(ctx, "roles")
    key_type = _chosen(ctx, "key_type")
    if not key_type:
        has_authority = bool(await public_key_of(ctx))
        key_type = "ca" if has_authority else "otp"
    proposed: dict[str, Any] = {"key_type": key_type, "default_user": "deploy"}
    if key_type == "otp":
        otp_fields = ("key_type", "default_user", "allowed_users", "cidr_list", "exclude_cidr_list", "port")
        # A `common_place` above 0 makes a field one of the common ones, which a form shows first. Here all six are.
        declared = tuple(
            structs.replace(field, common_place=1, is_required=field.name in ("key_type", "cidr_list"))
            for field in declared
            if field.name in otp_fields
        )
    else:
        proposed |= {
            "allowed_users": "deploy",
            "allow_user_certificates": True,
            "default_extensions": {"permit-pty": ""},
            "ttl": "8h",
        }
    return await lists.new_page(place, roles, declared, proposed, _VARYING, samples=proposed, deciding="key_type")


@page("role", view="new", engine="auth/jwt")
@action("role", "create-record", engine="auth/jwt")
async def new_jwt_role(ctx: PageContext) -> Response:
    place, roles, declared = _collection(ctx, "role")
    may_read = (await Rights.of(ctx, ["config"])).allows("config", "read")
    config = await ctx.api.try_read(place.whole("config")) if may_read else None
    is_set_up_for_oidc = bool(config and config.get("oidc_client_id"))
    default_type = "oidc" if is_set_up_for_oidc else "jwt"
    role_type = _chosen(ctx, "role_type") or default_type
    proposed = {"role_type": role_type, "user_claim": "sub"}
    if role_type == "jwt":
        declared = tuple(field for field in declared if field.name != "allowed_redirect_uris")
        proposed |= {"token_ttl": "10m"}
    return await lists.new_page(place, roles, declared, proposed, _VARYING, samples=proposed, deciding="role_type")


def _collection(ctx: PageContext, path: str) -> tuple[Place, Collection, tuple[Field, ...]]:
    # Return the request's mount, its list at `path`, and the declared fields of the write that adds an item to that list.
    place = Place(ctx)
    collection = place.outline.collection_at(path)
    assert collection is not None, "the engine declares it"
    return place, collection, collection.creator.fields if collection.creator else ()


def _chosen(ctx: PageContext, name: str) -> str:
    """Return the deciding field's value from the submitted form, or from the query that `engines.js` sends; "" if none."""
    return (ctx.form if ctx.is_post else ctx.query).get(f"field.{name}", "").strip()


async def _plugin(name: str) -> type[Plugin]:
    """Return a database plugin; the base class, which has no samples, if this node lacks it."""
    try:
        await DATABASES.load(name)
        return DATABASES.get(name) or Plugin
    except NotLoaded:
        return Plugin


def _fields_for(plugin: type[Plugin], declared: Iterable[Field], saved: Mapping[str, Any]) -> list[Field]:
    """Return the fields of a connection that its plugin reads, or that have a value."""
    used = {*OWN_FIELDS, "username", *plugin.tls_fields, *(plugin.connection_fields or ()), *saved}
    reads_all_fields = plugin.connection_fields is None
    fields = []
    for field in declared:
        if not reads_all_fields and field.name not in used:
            continue
        if field.name == "plugin_name":
            fields.append(structs.replace(field, choices=tuple(DATABASES), is_required=True))
        else:
            fields.append(field)
    return fields

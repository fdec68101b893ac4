"""The web pages of a pki mount: its certificates by expiry, its issuers, and the forms that issue, sign and revoke.

`@page` serves a GET, and `@action` a submitted form. A handler with both shows its form, and submits it if `ctx.is_post`.
All data comes from the API, with the person's token. `Rights` tells what that token may do; its paths are relative to the
mount, unless they start with a slash.

`Form.of` builds a form from the fields that the API declares for a path. `without` drops fields, `extra` adds or replaces
some, and `first` names those that are not folded away.
"""

import re
import time
from contextlib import suppress
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.formats.durations import parse_seconds
from conclave.formats.text import clean_value
from conclave.sdk.errors import NotFound, PermissionDenied, RequestError
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.filters import duration
from conclave.ui.forms import Form
from conclave.ui.pages.engines import external_keys
from conclave.ui.pages.engines.certificates import Summary, describe
from conclave.ui.pages.engines.items import Collection, Item, Use, item_for, overview_of
from conclave.ui.pages.engines.rights import Rights
from conclave.ui.routing import action, page

CERTIFICATES_SHOWN: Final = 25
ROLES_SHOWN: Final = 6
ISSUERS_SHOWN: Final = 6
"""The start page shows only this many roles and issuers. Their tabs list all of them."""
ROOT_SECONDS: Final = 10 * 365 * 86_400
"""The proposed lifetime of a root."""
STATES: Final = ("unexpired", "valid", "expired", "revoked", "all")

ISSUE: Final = Use("issue", "Issue")
SIGN: Final = Use("sign", "Sign a CSR")
ROLES: Final = Collection("roles", "role", (ISSUE, SIGN))

_GENERATE_ROOT: Final = "root/generate/internal"
_GENERATE_INTERMEDIATE: Final = "intermediate/generate/internal"
_EXTERNAL_ROOT: Final = "root/generate/kms"
_EXTERNAL_INTERMEDIATE: Final = "intermediate/generate/kms"
_EXTERNAL_KEYS: Final = f"/{external_keys.CONFIGS}/"
_IMPORT: Final = "issuers/import/bundle"
_FORMAT_FIELDS: Final = ("format", "pkcs12_password", "pkcs12_encoder", "jks_password", "jks_private_key_alias")
"""The forms omit these fields, because the pages always show PEM."""
_KEY_TYPE: Final = Field("key_type", description="The type of the new key.", choices=("ec", "rsa", "ed25519", "mldsa"))
_KEY_FIELDS: Final = (
    "private_key_format",
    "key_ref",
    "key_type",
    "managed_key_name",
    "managed_key_id",
    "external_key_ref",
)
_ISSUER_NAME: Final = Field(
    "common_name", description="The name that clients show, such as `Example CA`.", is_required=True
)
_KEEP_LIMIT: Final = Field(
    "keep_the_limit",
    "boolean",
    default=False,
    description="Shorten the root to the mount's max lease TTL, instead of raising that.",
)


class Issuer(NamedTuple):
    name: str
    address: str
    is_default: bool
    certificate: Summary


class Certificates(NamedTuple):
    """One page of the list, filtered by `state` and `name`. `next_after` is the next page's cursor; "" on the last."""

    state: str
    name: str
    rows: list[Summary]
    next_after: str

    @property
    def is_cut_short(self) -> bool:
        """Whether the API has reached its limit of examined certificates before the page was full."""
        return bool(self.next_after) and len(self.rows) < CERTIFICATES_SHOWN


@page("", engine="pki")
async def start(ctx: PageContext) -> Response:
    ctx.follow(f"{ctx.mount.path}*")  # The open page is updated after each event in the mount.
    paths = ["certs/", "issuers/", "keys/", _GENERATE_ROOT, _GENERATE_INTERMEDIATE, _IMPORT]
    paths += [_EXTERNAL_ROOT, _EXTERNAL_INTERMEDIATE]
    overview = await overview_of(ctx, ROLES, paths=paths, limit=ROLES_SHOWN)
    known = await _issuer_details(ctx)
    return ctx.render(
        "engines/pki/start.html",
        overview=overview,
        issuers=await _issuers(ctx, known),
        issuer_count=len(known),
        certificates=await _certificates(ctx) if overview.rights.allows("certs/", "list") else None,
        states=STATES,
        now=time.time(),
    )


async def _certificates(ctx: PageContext) -> Certificates | None:
    """Return the page of certificates that the address asks for; None if the token may not list them."""
    state = ctx.query.get("state") or STATES[0]
    name = clean_value(ctx.query.get("name", ""))
    query = {"order": "expiry", "state": state, "name": name, "after": ctx.query.get("after", "")}
    try:
        reply = await ctx.api.call("LIST", f"{ctx.mount.path}certs/", query={**query, "limit": CERTIFICATES_SHOWN})
    except NotFound:
        return Certificates(state, name, [], "")
    except PermissionDenied:
        return None
    rows = [Summary.of_listed(serial, reply.data["key_info"][serial]) for serial in reply.data["keys"]]
    return Certificates(state, name, rows, reply.data["next_after"])


async def _issuer_details(ctx: PageContext) -> dict[str, Any]:
    """Return the public list of issuers, by id; a mount has at most 256."""
    try:
        return dict((await ctx.api.call("LIST", f"{ctx.mount.path}issuers/")).data["key_info"])
    except NotFound:
        return {}


async def _issuers(ctx: PageContext, known: dict[str, Any]) -> list[Issuer]:
    """Return the issuers that the start page shows; `known` is the result of `_issuer_details`."""
    default_first = sorted(known, key=lambda each: (not known[each]["is_default"], known[each]["serial_number"]))
    ids = default_first[:ISSUERS_SHOWN]
    rights = await Rights.of(ctx, (f"issuer/{each}" for each in ids))
    issuers = []
    for issuer_id in ids:
        path = f"{ctx.mount.path}issuer/{issuer_id}"
        address = rights.link(f"issuer/{issuer_id}", "read")
        # Only the issuer's record tells of a revocation. The fallback is its certificate, which everybody may read.
        record = await ctx.api.try_read(path) if address else None
        if not record:
            record = await ctx.api.try_read(f"{path}/json")
        if record:
            summary = describe(record["certificate"], record.get("revocation_time", 0)).summary
            issuers.append(Issuer(record["issuer_name"], address, known[issuer_id]["is_default"], summary))
    return issuers


@page("cert/{serial}", engine="pki")
async def certificate(ctx: PageContext, serial: str) -> Response:
    data = await ctx.api.try_read(f"{ctx.mount.path}cert/{serial}")
    if data is None:
        raise NotFound("no certificate with this serial number is stored; tidy may have removed it")
    if serial in ("crl", "delta-crl"):  # the API has them among the certificates
        return ctx.render("engines/pki/crl.html", name=serial, pem=data["certificate"])
    described = describe(data["certificate"], data["revocation_time"])
    now = time.time()
    summary = described.summary
    ctx.follow(f"{ctx.mount.path}cert/{summary.serial}")
    may_revoke = (await Rights.of(ctx, ["revoke"])).allows("revoke", "update")
    # The path `revoke` does not revoke the certificate of one of the mount's own issuers.
    issuer_serials = [each["serial_number"] for each in (await _issuer_details(ctx)).values()] if summary.is_ca else []
    is_revocable = summary.state(now) not in ("revoked", "expired") and summary.serial not in issuer_serials
    return ctx.render(
        "engines/pki/certificate.html",
        certificate=described,
        pem=data["certificate"],
        file_name=file_name_of(summary),
        can_revoke=may_revoke and is_revocable,
        now=now,
    )


@action("cert/{serial}", "revoke", engine="pki")
async def revoke(ctx: PageContext, serial: str) -> Response:
    reply = await ctx.api.write(f"{ctx.mount.path}revoke", {"serial_number": serial})
    notice = "The certificate is revoked." if reply.data else "The certificate has expired, and needs no revocation."
    return ctx.redirect(ctx.url(ctx.path), notice, reply.warnings)


@page("issue/{role}", engine="pki")
@action("issue/{role}", "issue", engine="pki")
async def issue(ctx: PageContext, role: str) -> Response:
    item, _ = await item_for(ctx, ROLES, role, ISSUE)
    key_type = item.record.get("key_type")
    extra = []
    without = [*_FORMAT_FIELDS, "cert_metadata", "issuer_ref", "key_type"]
    first = ["common_name", "alt_names", "ttl"]
    # The form asks for the key's type if the role leaves it open, or if the token may not read the role (None).
    if key_type in ("any", None):
        extra.append(_KEY_TYPE)
    else:
        without.append("key_bits")
    if key_type == "any":
        first.append("key_type")
    form = Form.of(ctx.mount, f"issue/{role}", extra=extra, without=without, first=first)
    return await _request_certificate(ctx, item, ISSUE, form)


@page("sign/{role}", engine="pki")
@action("sign/{role}", "sign", engine="pki")
async def sign(ctx: PageContext, role: str) -> Response:
    item, _ = await item_for(ctx, ROLES, role, SIGN)
    first = ["csr", "ttl"]
    if not item.record.get("use_csr_common_name", True):
        first.append("common_name")
    form = Form.of(
        ctx.mount,
        f"sign/{role}",
        extra=[Field("csr", description="The certificate signing request, in PEM form.", is_required=True)],
        without=(*_FORMAT_FIELDS, "cert_metadata", "issuer_ref", "private_key_format"),
        first=first,
    )
    return await _request_certificate(ctx, item, SIGN, form)


async def _request_certificate(ctx: PageContext, role: Item, use: Use, form: Form) -> Response:
    await form.load(ctx)
    reply = await form.submit(ctx, f"{ctx.mount.path}{use.directory}/{role.name}") if ctx.is_post else None
    if reply is None:
        return ctx.render("engines/pki/request.html", status=form.status, item=role, use=use, form=form)
    described = describe(reply.data["certificate"])
    return ctx.render(
        "engines/pki/issued.html",
        item=role,
        reply=reply,
        certificate=described,
        file_name=file_name_of(described.summary),
        address=await _address_if_stored(ctx, reply),
    )


async def _address_if_stored(ctx: PageContext, reply: Reply) -> str:
    """Return the address of a new certificate's page; "" if the certificate cannot be read there."""
    path = f"{ctx.mount.path}cert/{reply.data['serial_number']}"
    with suppress(RequestError):  # No failure may cost the private key, which exists only in this response.
        await ctx.api.read(path)
        return ctx.url(path)
    return ""


@page(_GENERATE_ROOT, engine="pki")
@action(_GENERATE_ROOT, "generate", engine="pki")
@page(_EXTERNAL_ROOT, engine="pki")
@action(_EXTERNAL_ROOT, "generate", engine="pki")
async def generate_root(ctx: PageContext) -> Response:
    # The mount's max lease TTL limits a root's lifetime. If the token may tune the mount, this page raises that limit as
    # far as the root needs, unless the person ticks `_KEEP_LIMIT`.
    generation = f"/{ctx.path}"
    tune = f"/{ctx.mount.tuning_path}"
    rights = await Rights.of(ctx, [generation, tune, _EXTERNAL_KEYS])
    rights.require(generation, "update")
    max_seconds = (await ctx.api.read(f"sys/internal/ui/mounts/{ctx.mount.path}"))["config"]["max_lease_ttl"]
    can_raise = rights.allows(tune, "update")
    extra = [_KEEP_LIMIT] if can_raise else []
    form = await _issuer_form(ctx, *extra, key_type="ec", ttl=ROOT_SECONDS)
    if ctx.is_post and (values := form.take(ctx)) is not None:
        is_raising = can_raise and not values.pop(_KEEP_LIMIT.name, False)
        if done := await _write_root(ctx, form, values, max_seconds if is_raising else None):
            return done
    return ctx.render(
        "engines/pki/root.html",
        status=form.status,
        form=form,
        max_seconds=max_seconds,
        can_raise=can_raise,
        rights=rights,
    )


@page(_EXTERNAL_INTERMEDIATE, engine="pki")
@action(_EXTERNAL_INTERMEDIATE, "generate", engine="pki")
async def request_intermediate(ctx: PageContext) -> Response:
    rights = await Rights.of(ctx, [_EXTERNAL_INTERMEDIATE, _IMPORT, _EXTERNAL_KEYS])
    rights.require(_EXTERNAL_INTERMEDIATE, "update")
    form = await _issuer_form(ctx)
    reply = None
    if ctx.is_post and (values := form.take(ctx)) is not None:
        reply = await external_keys.send(ctx, form, values)
    return ctx.render("engines/pki/intermediate.html", status=form.status, form=form, reply=reply, rights=rights)


async def _issuer_form(ctx: PageContext, *extra: Field, **saved: Any) -> Form:
    """Return the form of the page's path, with either the type of a new key or an external key.

    `extra` are further fields, and `saved` are initial values. The fields of both are not folded away.
    """
    path = ctx.path.removeprefix(ctx.mount.path)
    without = [*_FORMAT_FIELDS, *_KEY_FIELDS]
    if path == _GENERATE_ROOT:
        key = _KEY_TYPE
    else:
        key = external_keys.FIELD
        without.append("key_bits")
    form = Form.of(
        ctx.mount,
        path,
        extra=[_ISSUER_NAME, key, *extra],
        without=without,
        first=("common_name", "issuer_name", key.name, *saved, *(each.name for each in extra)),
        saved=saved,
    )
    await form.load(ctx)
    await external_keys.offer(ctx, form)  # If the form asks for an external key, this adds the choices.
    return form


async def _write_root(ctx: PageContext, form: Form, values: dict[str, Any], max_seconds: int | None) -> Response | None:
    """Generate a root; None if it is rejected.

    A lifetime above `max_seconds` raises the mount's max lease TTL, which is set back if the root is rejected. With None
    as `max_seconds`, the mount's limit stays as it is.
    """
    if values.get("not_after") and not form.controls["ttl"].is_changed:
        del values["ttl"]  # The person's date replaces the proposed lifetime.
    seconds = 0
    with suppress(ValueError):  # An invalid lifetime is sent as it is, so that the form shows the API's message.
        seconds = parse_seconds(values.get("ttl", 0))
    # `external_keys.send` submits any form, and returns None if it is rejected. If the form names an external key, it first
    # grants that key to the mount.
    notice = "The root certificate is generated."
    if max_seconds is None or seconds <= max_seconds:
        reply = await external_keys.send(ctx, form, values)
    else:
        previous_limit = await _limit_to_restore(ctx, max_seconds)
        await ctx.api.write(ctx.mount.tuning_path, {"max_lease_ttl": seconds})
        notice += f" The mount's max lease TTL is now {duration(seconds)}."
        reply = None
        try:
            reply = await external_keys.send(ctx, form, values)
        finally:
            if previous_limit and reply is None:
                await ctx.api.write(ctx.mount.tuning_path, {"max_lease_ttl": previous_limit})
    return ctx.redirect(ctx.url(ctx.mount.path), notice, reply.warnings) if reply else None


async def _limit_to_restore(ctx: PageContext, max_seconds: int) -> int | str:
    """Return the `max_lease_ttl` that gives the mount its present limit again."""
    # Only the mount's entry shows that the limit is inherited: it has 0 then, which "system" restores.
    entry = await ctx.api.try_read(ctx.mount.tuning_path.removesuffix("/tune"))
    if not entry:
        return max_seconds
    own_seconds: int = entry["config"]["max_lease_ttl"]
    return own_seconds or "system"


def file_name_of(summary: Summary) -> str:
    """Return the name of a certificate's download, without a suffix."""
    return re.sub(r"[^\w.-]+", "_", summary.name).strip(".")[:100] or "certificate"

"""The pages of a transit mount: its keys, one key with its versions, and the operations with a key.

A *tool* is the form for a frequent operation, such as `encrypt/NAME`. `run_tool` serves all of them. People type text there,
and the API takes base64. Rare operations (`Further`) are only links to the generic pages of `ui/pages/declared/`.

A key's *record* is the API's response to a read of the key. A token may be allowed to use a key but not to read it.
The record is then empty, and the tools offer every field that the key might need.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from markupsafe import Markup
from starlette.responses import Response

from conclave.formats import base64_text
from conclave.formats.text import clean_value, one_word
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, Widget, check_confirmed
from conclave.ui.pages.engines.items import ITEMS_MAX, Collection, Item, Use, item_for, overview_of
from conclave.ui.pages.engines.rights import Rights
from conclave.ui.routing import action, page


def _supports(feature: str = "") -> Callable[[Mapping[str, Any]], bool]:
    """Return a test that a key's record has a flag, if one is named, and is not softly deleted. An empty record passes."""
    return lambda key: key.get(feature, True) and not key.get("soft_deleted")


def _is_external(key: Mapping[str, Any]) -> bool:
    return key.get("type") == "external-key"


def _takes_certificates(key: Mapping[str, Any]) -> bool:
    return _supports("supports_signing")(key) and not _is_external(key)


class Tool(NamedTuple):
    """A frequent operation with a key, and its form.

    Attributes:
        use: its directory in the API, such as "encrypt", its label, and the keys that it suits.
        fields: those that the form always shows.
        options: the names of further fields, as the API declares them. The form folds them away.
        rsa_options: the same, but only for a key that may be an RSA key.
    """

    use: Use
    fields: tuple[Field, ...]
    options: tuple[str, ...] = ()
    rsa_options: tuple[str, ...] = ()


_PLAINTEXT: Final = Field("plaintext", description="Encrypted as UTF-8, exactly as typed.", is_required=True)
_INPUT: Final = Field("input", description="Used as UTF-8, exactly as typed.", is_required=True)
_IS_BASE64: Final = Field("is_base64", "boolean", description="For binary data.", default=False)
_CIPHERTEXT: Final = Field("ciphertext", description="It starts with `vault:v`.", is_required=True)
_SIGNATURE: Final = Field("signature", description="It starts with `vault:v`.", is_required=True)
_IS_HMAC: Final = Field("is_hmac", "boolean", default=False)
_CONTEXT: Final = Field("context", description="A derived key needs it: the same text for each use of a value.")
_ASSOCIATED: Final = Field("associated_data", description="Text that is authenticated, but not encrypted.")
_CONTEXT_IS_BASE64: Final = Field(
    "context_is_base64", "boolean", description="Also for associated data.", default=False
)
_LABELS: Final = {
    "input": "Message",
    "is_base64": "This is base64",
    "is_hmac": "This is an HMAC",
    "context_is_base64": "The context is base64",
}
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0e-\x1f]")
_SIGNING: Final = ("hash_algorithm", "prehashed", "marshaling_algorithm")
_RSA_SIGNING: Final = ("signature_algorithm", "salt_length")

TOOLS: Final = {
    tool.use.directory: tool
    for tool in (
        Tool(
            Use("encrypt", "Encrypt", suits=_supports("supports_encryption")),
            fields=(_PLAINTEXT, _IS_BASE64),
            options=("key_version",),
            rsa_options=("padding_scheme",),
        ),
        Tool(
            Use("decrypt", "Decrypt", suits=_supports("supports_decryption")),
            fields=(_CIPHERTEXT,),
            rsa_options=("padding_scheme",),
        ),
        Tool(
            Use("rewrap", "Rewrap", suits=_supports("supports_encryption")),
            fields=(_CIPHERTEXT,),
            options=("key_version",),
            rsa_options=("decrypt_padding_scheme", "encrypt_padding_scheme"),
        ),
        Tool(
            Use("sign", "Sign", suits=_supports("supports_signing")),
            fields=(_INPUT, _IS_BASE64),
            options=("key_version", *_SIGNING),
            rsa_options=_RSA_SIGNING,
        ),
        Tool(
            Use("verify", "Verify", suits=_supports()),
            fields=(_INPUT, _IS_BASE64, _SIGNATURE),
            options=_SIGNING,
            rsa_options=_RSA_SIGNING,
        ),
        Tool(Use("hmac", "HMAC", suits=_supports()), fields=(_INPUT, _IS_BASE64), options=("key_version", "algorithm")),
    )
}
KEYS: Final = Collection("keys", "key", tuple(tool.use for tool in TOOLS.values()))


class Further(NamedTuple):
    """A rare operation with a key. It gets a link if the key's record `suits` it, and the token has the `capability`."""

    label: str
    pattern: str
    capability: str
    suits: Callable[[Mapping[str, Any]], bool]

    def path_of(self, name: str) -> str:
        return self.pattern.replace("NAME", name)


_FURTHER: Final = (
    Further("Generate a data key", "datakey/plaintext/NAME", "update", _supports("supports_encryption")),
    Further("Request a certificate", "keys/NAME/csr", "update", _takes_certificates),
    Further("Set the certificate", "keys/NAME/set-certificate", "update", _takes_certificates),
    Further("Derive a shared key", "derive-key/NAME", "update", lambda key: key["type"].startswith("ecdsa")),
    Further("Import a version", "keys/NAME/import_version", "update", _supports("imported_key")),
    Further("Export", "export/{kind}/NAME", "read", _supports("exportable")),
    Further("Back up", "backup/NAME", "read", _supports("allow_plaintext_backup")),
    Further("Trim old versions", "keys/NAME/trim", "update", lambda key: key["min_encryption_version"] > 1),
    Further("Delete softly", "keys/NAME/soft-delete", "delete", _supports()),
)


class Version(NamedTuple):
    number: int
    created: str | int | None  # None: the API does not show it for HMAC keys and external keys
    public_key: str
    external_key: str = ""


@page("", engine="transit")
async def start(ctx: PageContext) -> Response:
    overview = await overview_of(ctx, KEYS, after=ctx.query.get("after", ""))
    return ctx.render("engines/transit/start.html", overview=overview, version_of=version_of)


@page("keys/{name}", engine="transit")
async def key(ctx: PageContext, name: str) -> Response:
    paths = [f"keys/{name}/{each}" for each in ("rotate", "config", "soft-delete-restore")]
    paths += [each.path_of(name) for each in _FURTHER]
    item, rights = await item_for(ctx, KEYS, name, use=None, paths=paths)
    record = item.record
    numbers = _version_numbers(record, ctx.query.get("after", ""))
    return ctx.render(
        "engines/transit/key.html",
        item=item,
        rights=rights,
        further=_further_links(item, rights),
        versions=[version_of(record, number) for number in numbers[:ITEMS_MAX]],
        next_after=str(numbers[ITEMS_MAX - 1]) if len(numbers) > ITEMS_MAX else "",
    )


def _version_numbers(record: Mapping[str, Any], after: str) -> range:
    """Return the usable versions, the newest first. `after` is the last version on the previous page."""
    newest = record["latest_version"]
    if re.fullmatch("[0-9]{1,9}", after):
        newest = min(newest, int(after) - 1)
    oldest = max(record["min_decryption_version"], 1)
    return range(newest, oldest - 1, -1)


def _further_links(item: Item, rights: Rights) -> list[tuple[str, str]]:
    """Return the labels and addresses of the rare operations that suit a key, and that the token may perform."""
    links = []
    for operation in _FURTHER:
        if not operation.suits(item.record):
            continue
        if address := rights.link(operation.path_of(item.name), operation.capability):
            links.append((operation.label, address))
    return links


def version_of(record: Mapping[str, Any], number: int) -> Version:
    # The API shows an object for a version of an asymmetric key, the reference for an external key, nothing for an HMAC key,
    # and otherwise the time of its creation.
    shown = record.get("keys", {}).get(str(number))
    if isinstance(shown, dict):
        return Version(number, shown["creation_time"], shown["public_key"])
    if _is_external(record):
        return Version(number, created=None, public_key="", external_key=shown)
    return Version(number, created=shown, public_key="")


@action("keys/{name}", "rotate", engine="transit")
async def rotate(ctx: PageContext, name: str) -> Response:
    reference = clean_value(ctx.form.get("external_key_ref", ""))
    reply = await ctx.api.write(
        f"{ctx.mount.path}keys/{name}/rotate", {"external_key_ref": reference} if reference else {}
    )
    notice = f"The key is rotated. Version {reply.data['latest_version']} is used from now on."
    return ctx.redirect(ctx.url(ctx.path), notice, reply.warnings)


@action("keys/{name}", "delete", engine="transit")
async def delete(ctx: PageContext, name: str) -> Response:
    check_confirmed(ctx, name)
    await ctx.api.delete(f"{ctx.mount.path}keys/{name}")
    return ctx.redirect(ctx.url(ctx.mount.path), f"The key {name} is deleted.")


async def run_tool(ctx: PageContext, name: str) -> Response:
    """Show the form of the tool that the path names. After a submission, also call the API, and show its response."""
    directory, _, _ = ctx.path.removeprefix(ctx.mount.path).partition("/")
    tool = TOOLS[directory]
    path = f"{tool.use.directory}/{name}"
    item, rights = await item_for(ctx, KEYS, name, tool.use)
    form = _form_of(ctx, tool, item)
    reply = None
    typed = form.take(ctx) if ctx.is_post else None
    values = _encoded(form, typed) if typed else None
    if values:
        if tool.use.directory == "verify":  # The form has one field for a signature or an HMAC, and the API has two.
            is_marked_as_hmac = values.pop("is_hmac", False)
            cannot_sign = item.record.get("supports_signing") is False
            if is_marked_as_hmac or cannot_sign:
                values["hmac"] = values.pop("signature")
        if tool.use.directory == "encrypt" and not item.record and rights.allows(path, "create"):
            # The API creates a missing key when it encrypts, so a mistyped name would add a key. It refuses to create one
            # of this type.
            values["type"] = "hmac"
        reply = await form.send(ctx, ctx.mount.path + path, values)
    return ctx.render(
        "engines/transit/tool.html",
        status=form.status,
        item=item,
        use=tool.use,
        form=form,
        reply=reply,
        text=_plaintext_of(reply),
    )


for _directory in TOOLS:
    page(f"{_directory}/{{name}}", engine="transit")(run_tool)
    action(f"{_directory}/{{name}}", _directory, engine="transit")(run_tool)


def _form_of(ctx: PageContext, tool: Tool, item: Item) -> Form:
    """Return the fields that the key has a use for; all of them if the token may not read it."""
    record = item.record
    directory = tool.use.directory
    is_rsa = record.get("type", "").startswith("rsa")
    is_unknown = not record
    shown = list(tool.fields)
    folded: list[Field] = []
    if directory == "verify" and record.get("supports_signing", True):
        shown.append(_IS_HMAC)
    if directory != "hmac" and record.get("derived", True):
        if is_unknown:
            folded.append(_CONTEXT)
        else:
            shown.append(_CONTEXT)
    if directory in ("encrypt", "decrypt", "rewrap") and not is_rsa:
        folded.append(_ASSOCIATED)
    if _CONTEXT in shown + folded or _ASSOCIATED in folded:
        folded.append(_CONTEXT_IS_BASE64)
    signs_externally = _is_external(record) and directory in ("sign", "verify")
    may_be_rsa = is_rsa or is_unknown or signs_externally
    options = tool.options
    if may_be_rsa:
        options += tool.rsa_options
    declared = Form.of(ctx.mount, f"{directory}/{item.name}").controls
    form = Form(
        [*shown, *folded, *(declared[name].field for name in options)],
        first=[field.name for field in shown],
        widgets=dict.fromkeys(("plaintext", "input", "ciphertext", "signature"), Widget.TEXT),
    )
    for name, control in form.controls.items():
        control.label = _LABELS.get(name, control.label)
    if directory == "verify":
        form.controls["signature"].label = "Signature or HMAC" if _IS_HMAC in shown else "HMAC"
    return form


def _encoded(form: Form, typed: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the fields for the API; None if one is not the base64 that it should be."""
    values = dict(typed)
    # For each field that the API takes as base64: whether the person has typed base64 already. Two checkboxes say that.
    is_base64 = dict.fromkeys(("plaintext", "input"), values.pop("is_base64", False))
    is_base64 |= dict.fromkeys(("context", "associated_data"), values.pop("context_is_base64", False))
    for name in values.keys() & {"ciphertext", "signature"}:
        values[name] = one_word(values[name])
    for name in values.keys() & is_base64:
        text = form.controls[name].text  # with the spaces around it
        try:
            raw = base64_text.decode(one_word(text)) if is_base64[name] else text.encode()
            values[name] = base64_text.encode(raw)
        except ValueError:
            form.reject(InvalidRequest("this is not valid base64"), name)
    return values if form.status == 200 else None  # `form.reject` changes the status.


def _plaintext_of(reply: Reply | None) -> Markup | None:
    """Return a decrypted value as text; None if there is none, or it is binary."""
    if reply is None or "plaintext" not in reply.data:
        return None
    try:
        text = base64_text.decode(reply.data["plaintext"]).decode()
    except UnicodeDecodeError:
        return None
    if _CONTROL_CHARACTER.search(text):
        return None
    return Markup.escape(text).replace("\r", Markup("&#13;"))  # Browsers would drop a bare carriage return.

"""The certificate authorities of a mount. Several can exist at once, so that hosts can trust a new one before it signs.

The API calls each of them an *issuer*, and all share one record, `issuers`. A *reference* to an issuer is its id, its name or
"default". Private keys are never shown.
"""

import re
from functools import cached_property
from typing import Annotated, Final

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_der_private_key
from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.engines.ssh import keys
from conclave.engines.ssh.certificates import Signer
from conclave.engines.ssh.keys import TEXT_CHARACTERS_MAX, PrivateKey
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Page,
    Response,
    Step,
    common,
    confidential,
    hints,
    in_path,
    list_details,
    one_of,
    operation,
    refers_to,
)
from conclave.sdk.crypto import new_uuid
from conclave.sdk.fields.managed_keys import ManagedKey, reject_managed_key

ISSUERS_MAX: Final = 64
"""Limit of issuers per mount; a rotation needs two."""
DEFAULT: Final = "default"
_NAME: Final = re.compile(r"[\w.-]{1,128}", re.ASCII)
ISSUERS_PATH: Final = "issuers"


class Issuer(Struct, frozen=True, array_like=True, dict=True):
    """A stored certificate authority. New fields go last, with defaults."""

    id: str
    name: str
    private: bytes  # PKCS #8, DER
    public_line: str  # its type, its Base64 and a line break; derived from the private key
    imported_text: str = ""  # the field `public_key` of its import, as it was sent; empty for a generated key

    @property
    def public_text(self) -> str:
        """Its public key as the client wrote it. Terraform replaces an issuer whose text differs from its own."""
        return self.imported_text or self.public_line

    @property
    def public_file(self) -> str:
        """Its public key for the file of CAs that sshd trusts.

        sshd cannot read a key that is wrapped over several lines, and would trust a second key on a further line. So the
        client's text is used only if it is one line that starts with the key; a comment may follow.
        """
        text = self.public_text
        starts_with_key = text.split(maxsplit=2)[:2] == self.public_line.split()
        return text if starts_with_key and "\n" not in text.rstrip() else self.public_line

    @cached_property
    def signer(self) -> Signer:
        """Its private key, which was checked before it was stored."""
        key = load_der_private_key(self.private, None, unsafe_skip_rsa_key_validation=True)
        assert isinstance(key, PrivateKey), "no other keys are stored"
        return Signer(key)


class Issuers(Struct, frozen=True, array_like=True):
    """The stored issuers of a mount. New fields go last, with defaults."""

    by_id: dict[str, Issuer] = {}
    default_id: str = ""

    def find(self, reference: str) -> Issuer | None:
        if reference == DEFAULT:
            return self.by_id.get(self.default_id)
        return next((each for each in self.by_id.values() if reference in (each.id, each.name)), None)

    def resolve(self, reference: str) -> Issuer:
        """Return an issuer.

        Raises:
            InvalidRequest: there is none.
        """
        issuer = self.find(reference)
        if issuer is not None:
            return issuer
        if reference == DEFAULT:
            raise InvalidRequest("no default issuer currently configured")
        raise InvalidRequest(f"unable to find issuer for reference: {reference}")

    def including(self, issuer: Issuer) -> Issuers:
        """Return these issuers with a new or renamed one.

        Raises:
            InvalidRequest: its name is invalid or taken, or there are too many.
        """
        if issuer.name.lower() == DEFAULT:
            raise InvalidRequest("reserved keyword 'default' can not be used as issuer name")
        if issuer.name and not _NAME.fullmatch(issuer.name):
            raise InvalidRequest("issuer name contained invalid characters, or more than 128")
        same_name = self.find(issuer.name) if issuer.name else None
        if same_name is not None and same_name.id != issuer.id:
            raise InvalidRequest("issuer name already in use")
        by_id = {**self.by_id, issuer.id: issuer}
        if len(by_id) > ISSUERS_MAX:
            raise InvalidRequest(f"a mount has at most {ISSUERS_MAX} issuers; delete one first")
        return replace(self, by_id=by_id)


class Name(Struct):
    issuer_name: Annotated[
        str,
        Meta(description="A unique name, by which roles can refer to the issuer."),
        in_path("issuer_name"),
    ] = ""


@common("generate_signing_key", "key_type", "issuer_name")
class NewAuthority(Name):
    """A key pair, or the kind of key to generate."""

    generate_signing_key: Annotated[
        bool | None, Meta(description="Generate the key; true by default, unless the request has a key.")
    ] = None
    key_type: Annotated[
        str,
        Meta(description="The type of a generated key: rsa, ec, ed25519, or its name in OpenSSH."),
        one_of("rsa", "ec", "ed25519"),
    ] = "ssh-rsa"
    key_bits: Annotated[int, Meta(description="The size of the key; 0: 4096 for rsa, 256 for ec.")] = 0
    private_key: Annotated[
        str,
        Meta(description="A private key to import, without a passphrase.", max_length=TEXT_CHARACTERS_MAX),
        confidential(),
    ] = ""
    public_key: Annotated[
        str,
        Meta(
            description="Required with `private_key`: the matching public key. By default, it is generated.",
            max_length=TEXT_CHARACTERS_MAX,
        ),
    ] = ""
    managed_key_name: ManagedKey = ""
    managed_key_id: ManagedKey = ""


class NewIssuer(NewAuthority):
    """A further issuer."""

    set_default: Annotated[bool, Meta(description="Make this issuer the default; the first issuer always is.")] = False


class Default(Struct):
    """The issuer for roles that name none."""

    default: Annotated[
        str, Meta(description="Required. The id or name of the issuer."), refers_to("issuers", name_key="issuer_name")
    ] = ""


def issuers_of(ctx: Context) -> Issuers:
    return ctx.storage.recall(ISSUERS_PATH, Issuers) or Issuers()


class IssuerOperations(Engine):
    """The part of the ssh engine that manages certificate authorities."""

    type = "ssh-issuers"

    @operation("config/ca", update=NewAuthority)
    @hints(title="Certificate authority", edits=False)
    async def configure_authority(self, ctx: Context, body: NewAuthority) -> Step:
        """Generate or import the default issuer, unless there is one."""
        _reject_replacement(ctx)
        private = await ctx.in_thread(lambda: _private_key(body))

        def store(step: Context) -> Response:
            _reject_replacement(step)  # Another request may have added a default issuer while the thread ran.
            return _add(step, private, body.public_key, body.issuer_name, is_default=True)

        return store

    @operation("issuers/import", update=NewIssuer)
    @operation("issuers/import/{issuer_name}", update=NewIssuer)
    @hints(title="Add an issuer")
    async def import_issuer(self, ctx: Context, body: NewIssuer, issuer_name: str = "") -> Step:
        """Generate or import a further issuer."""
        private = await ctx.in_thread(lambda: _private_key(body))
        name = issuer_name or body.issuer_name
        return lambda step: _add(step, private, body.public_key, name, is_default=body.set_default)

    @operation("config/ca", read=True)
    @operation("issuer/{issuer_ref}", read=True)
    def read_issuer(self, ctx: Context, issuer_ref: str = DEFAULT) -> Response:
        """Show the id, name and public key of an issuer. `{issuer_ref}` is an id, a name or `default`."""
        return _described(issuers_of(ctx).resolve(issuer_ref))

    @operation("public_key", read=True, authenticated=False)
    @operation("issuer/{issuer_ref}/public_key", read=True, authenticated=False)
    def read_public_key(self, ctx: Context, issuer_ref: str = DEFAULT) -> Response:
        """Return the public key of an issuer as plain text."""
        return Response(raw=issuers_of(ctx).resolve(issuer_ref).public_file.encode(), content_type="text/plain")

    @operation("issuers", list=Page)
    @operation("issuers/", list=Page)
    def list_issuers(self, ctx: Context, body: Page) -> Response:
        """List the issuers with their names and public keys."""
        issuers = issuers_of(ctx)
        info = {
            each.id: {
                "is_default": each.id == issuers.default_id,
                "issuer_name": each.name,
                "public_key": each.public_text,
            }
            for each in map(issuers.resolve, sorted(issuers.by_id))
        }
        return list_details(info, body)

    @operation("issuer/{issuer_ref}", update=Name, patch=Name)
    @hints(creates=False)
    def rename_issuer(self, ctx: Context, issuer_ref: str, body: Name) -> Response:
        """Rename an issuer; `issuer_name` is required."""
        issuers = issuers_of(ctx)
        issuer = issuers.resolve(issuer_ref)
        if not body.issuer_name:
            raise InvalidRequest("expected non-empty issuer name")
        if issuer.name not in ("", body.issuer_name):
            ctx.warn(f"Roles with issuer_ref={issuer.name} no longer refer to this issuer.")
        issuer = replace(issuer, name=body.issuer_name)
        ctx.storage.put(ISSUERS_PATH, issuers.including(issuer))
        return _described(issuer)

    @operation("issuer/{issuer_ref}", delete=True)
    def delete_issuer(self, ctx: Context, issuer_ref: str) -> Response:
        """Delete an issuer; its certificates stay valid on hosts that trust it."""
        issuers = issuers_of(ctx)
        issuer = issuers.find(issuer_ref)
        if issuer is None:
            return Response()
        if issuer.id == issuers.default_id:
            ctx.warn("This was the default issuer. Roles without an issuer_ref cannot sign until you set another one.")
            issuers = replace(issuers, default_id="")
        others = {each.id: each for each in issuers.by_id.values() if each is not issuer}
        ctx.storage.put(ISSUERS_PATH, replace(issuers, by_id=others))
        return Response()

    @operation("config/ca", delete=True)
    @hints(destroys="All issuers and their private keys are lost.", wipes=True)
    def delete_issuers(self, ctx: Context) -> Response:
        """Delete all issuers."""
        count = len(issuers_of(ctx).by_id)
        if count > 1:
            ctx.warn(f"Deleted {count} issuers, including default issuer if configured.")
        ctx.storage.delete(ISSUERS_PATH)
        return Response()

    @operation("config/issuers", read=True)
    @hints(title="Default issuer")
    def read_default(self, ctx: Context) -> Response:
        """Show the id of the default issuer."""
        return Response({"default": issuers_of(ctx).resolve(DEFAULT).id})

    @operation("config/issuers", update=Default)
    def set_default(self, ctx: Context, body: Default) -> Response:
        """Choose the default issuer."""
        if body.default in ("", DEFAULT):
            raise InvalidRequest("invalid issuer specification; must be non-empty and can't be 'default'.")
        issuers = issuers_of(ctx)
        chosen = issuers.resolve(body.default)
        ctx.storage.put(ISSUERS_PATH, replace(issuers, default_id=chosen.id))
        return Response({"default": chosen.id})


def _reject_replacement(ctx: Context) -> None:
    """Keep a setup script that runs twice from replacing the key that hosts trust."""
    if issuers_of(ctx).find(DEFAULT) is not None:
        raise InvalidRequest(
            "keys are already configured; delete them before reconfiguring, or add an issuer with issuers/import"
        )


def _private_key(body: NewAuthority) -> PrivateKey:
    # Generate a key, or parse and check the request's pair. `generate_signing_key` is None if the request omits it; then a
    # key is generated unless the request has one.
    reject_managed_key(body.managed_key_name, body.managed_key_id)
    has_keys = bool(body.private_key or body.public_key)
    if not has_keys and body.generate_signing_key is not False:
        return keys.generate(keys.kind_to_generate(body.key_type, body.key_bits))
    if body.generate_signing_key:
        raise InvalidRequest("public_key and private_key must not be set when generate_signing_key is set to true")
    if not (body.public_key and body.private_key):
        raise InvalidRequest("missing private_key" if body.public_key else "missing public_key")
    public = keys.parse_public(body.public_key)
    private = keys.parse_private(body.private_key)
    if keys.parse_public(keys.public_line(private)) != public:
        raise InvalidRequest("public_key and private_key are not a pair")
    return private


def new_issuer(issuer_id: str, name: str, private: PrivateKey) -> Issuer:
    stored = private.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    return Issuer(issuer_id, name, stored, keys.public_line(private))


def _add(ctx: Context, private: PrivateKey, public_text: str, name: str, *, is_default: bool) -> Response:
    issuers = issuers_of(ctx)
    line = keys.public_line(private)
    issuer = next((each for each in issuers.by_id.values() if each.public_line == line), None)
    if issuer is None:
        issuer = new_issuer(new_uuid(ctx.random), name, private)
    else:
        ctx.warn("An issuer with the provided public key already exists, returning the existing issuer")
    issuer = replace(issuer, imported_text=public_text)
    if is_default or not issuers.by_id:  # The first issuer always becomes the default.
        issuers = replace(issuers, default_id=issuer.id)
    ctx.storage.put(ISSUERS_PATH, issuers.including(issuer))
    return _described(issuer)


def _described(issuer: Issuer) -> Response:
    return Response({"issuer_id": issuer.id, "issuer_name": issuer.name, "public_key": issuer.public_text})

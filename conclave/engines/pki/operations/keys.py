"""The operations on the keys of issuers. A private key is returned only once, and only if it is created `exported`.

The *catalog* lists the keys and issuers of a mount (`store/catalog.py`). An *external key* stays in an HSM or another server.
The mount only *links* it, by a reference and its public key, and needs a grant to use it.
"""

from typing import Annotated

from cryptography import x509
from msgspec import Meta, Struct

from conclave.engines.pki.encoding import fields
from conclave.engines.pki.encoding.algorithms import key_kind, kind_of, supported
from conclave.engines.pki.encoding.formats import written_key
from conclave.engines.pki.encoding.signing import LinkedKey, SigningKey
from conclave.engines.pki.issuance.authority_fields import GenerateCsr, GenerateRoot
from conclave.engines.pki.issuance.roles import Role
from conclave.engines.pki.issuance.rules import check_key
from conclave.engines.pki.operations.imports import read_bundle
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import (
    DEFAULT,
    Catalog,
    Key,
    catalog_of,
    check_name,
    editable_catalog,
    signing_key_of,
)
from conclave.sdk import (
    MULTILINE,
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Page,
    Response,
    Step,
    hints,
    list_details,
    operation,
)
from conclave.sdk.fields.managed_keys import ManagedKey, reject_managed_key
from conclave.sdk.formats import clean_value


class NameKey(Struct):
    key_name: fields.KeyName = ""


class GenerateKey(NameKey):
    """The fields of a new key."""

    key_type: fields.KeyType = "rsa"
    key_bits: fields.KeyBits = 0
    managed_key_name: ManagedKey = ""
    managed_key_id: ManagedKey = ""
    external_key_ref: fields.ExternalKeyRef = ""


class ImportKey(NameKey):
    """The fields of `keys/import`."""

    pem_bundle: Annotated[str, Meta(description="Required. One unencrypted private key, in PEM form."), MULTILINE] = ""


class KeyOperations(Engine):
    @operation("keys", list=Page)
    def list_keys(self, ctx: Context, body: Page) -> Response:
        """List the keys, with their names."""
        catalog = catalog_of(ctx.storage)
        details = {
            key.id: {"key_name": key.name, "is_default": key.id == catalog.default_key} for key in catalog.keys.values()
        }
        return list_details(dict(sorted(details.items())), body)

    @operation("keys/generate/{exported}", update=GenerateKey)
    @hints(title="Generate a key")
    async def generate_key(self, ctx: MountContext, exported: str, body: GenerateKey) -> Step:
        """Create a key. `{exported}` is `internal`, `exported` (returns the key) or `kms` (links an external key)."""
        key = await requested_key(ctx, exported, body)
        if isinstance(key, LinkedKey):
            # As in OpenBao, this response has the real type of an external key. All others say "external-key".
            more = {"key_type": kind_of(key.public).type}
        else:
            more = {"private_key": written_key(key)} if exported == "exported" else {}
        return lambda step: Response(_add(step, key, body.key_name) | more)

    @operation("keys/import", update=ImportKey)
    @hints(title="Import a key")
    async def import_key(self, ctx: Context, body: ImportKey) -> Step:
        """Import a key; issuers with its public key can then sign."""
        certificates, keys = await ctx.in_thread(lambda: read_bundle(body.pem_bundle, "pem_bundle"))
        if certificates or len(keys) != 1:
            raise InvalidRequest("only a single key can be present within the pem_bundle for importing")
        return lambda step: Response(_add(step, keys[0], body.key_name))

    @operation("key/{key_ref}", read=True)
    def read_key(self, ctx: Context, key_ref: str) -> Response:
        """Return the name, type and identifier of a key. `{key_ref}` is an id, a name or `default`."""
        key = catalog_of(ctx.storage).key(key_ref)
        identifier = x509.SubjectKeyIdentifier.from_public_key(signing_key_of(ctx.storage, key.id).public_key())
        return Response(_shown(key) | {"subject_key_id": identifier.digest.hex(":")})

    @operation("key/{key_ref}", update=NameKey)
    @hints(creates=False)
    def rename_key(self, ctx: Context, key_ref: str, body: NameKey) -> Response:
        """Rename a key."""
        catalog = editable_catalog(ctx.storage)
        key = catalog.key(key_ref)
        check_name(catalog.keys, "key", body.key_name, key.id)
        key.name = body.key_name
        catalog.save(ctx)
        return Response(_shown(key))

    @operation("key/{key_ref}", delete=True)
    def delete_key(self, ctx: Context, key_ref: str) -> Response:
        """Delete a key that no issuer uses."""
        catalog = editable_catalog(ctx.storage)
        key = catalog.find_key(key_ref)
        if key is None:
            return Response()
        for issuer in catalog.issuers.values():
            if issuer.key_id == key.id:
                raise InvalidRequest(f"Failed to Delete Key.  Key in Use by Issuer: {issuer.id}")
        if key.id == catalog.default_key:
            ctx.warn("the default key was deleted; choose another one with config/keys")
        catalog.remove_key(ctx.storage, key.id)
        catalog.save(ctx)
        return Response()


async def requested_key(ctx: MountContext, exported: str, body: GenerateKey | GenerateRoot | GenerateCsr) -> SigningKey:
    """Return the key for a path that generates a key, a root or a CSR. A new key is not stored yet.

    Args:
        exported: the last segment of the path. "internal" and "exported" generate a key, and "kms" links an external one.
            For a root or a CSR, "existing" takes a key of the mount.
    """
    reject_managed_key(body.managed_key_name, body.managed_key_id)
    catalog = catalog_of(ctx.storage)
    sent = ctx.request.parameters().keys()
    reference = clean_value(body.external_key_ref)
    if bool(reference) != (exported == "kms"):
        verb = "cannot" if reference else "must"
        raise InvalidRequest(f'{verb} specify "external_key_ref" on "{exported}"-typed generation requests')
    if not isinstance(body, GenerateKey):  # a root or a CSR
        body.check_formats()
        if exported == "existing":
            if sent & {"key_type", "key_bits", "key_name"}:
                ctx.warn("key_type, key_bits and key_name have no effect on an existing key")
            return signing_key_of(ctx.storage, catalog.key(body.key_ref or DEFAULT, InvalidRequest).id)
        if body.key_ref not in ("", DEFAULT):
            ctx.warn('key_ref has no effect unless the path ends in "existing"')
    if exported not in ("internal", "exported", "kms"):
        others = '"exported"' if isinstance(body, GenerateKey) else '"exported", "existing"'
        raise InvalidRequest(f'the "exported" path parameter must be "internal", {others} or "kms"')
    check_name(catalog.keys, "key", body.key_name)
    if not reference:
        return await ctx.in_thread(key_kind(body.key_type, body.key_bits).generate)
    if sent & {"key_type", "key_bits"}:
        ctx.warn("key_type and key_bits have no effect on an external key")
    public = supported(await ctx.external_key(reference).public_key())
    check_key(Role(key_type="any"), kind_of(public))  # With such a role, this rejects only a short RSA key.
    return LinkedKey(reference, public)


def add_key(ctx: MountContext, catalog: Catalog, key: SigningKey, name: str) -> tuple[Key, bool]:
    """Like `Catalog.add_key`; an external key must still exist, with its grant."""
    if isinstance(key, LinkedKey):
        ctx.external_key(key.reference)  # It raises if the key or the grant has gone since `requested_key`.
    return catalog.add_key(ctx, key, name)


def _add(ctx: MountContext, private: SigningKey, name: str) -> dict[str, str]:
    catalog = editable_catalog(ctx.storage)
    key, is_new = add_key(ctx, catalog, private, name)
    if is_new:
        catalog.save(ctx)
        # Issuers that were imported without this key can now sign their CRLs.
        crl.refresh(ctx, [issuer.authority for issuer in catalog.issuers.values() if issuer.key_id == key.id])
    else:
        ctx.warn(f"the mount already has this key; key/{key.id} renames it")
    return _shown(key)


def _shown(key: Key) -> dict[str, str]:
    shown = {"key_id": key.id, "key_name": key.name, "key_type": key.type}
    if key.external_ref:
        shown |= {"key_type": "external-key", "external_key_ref": key.external_ref}
    return shown

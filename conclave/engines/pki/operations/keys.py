"""The operations on the keys of issuers. A private key is returned only once, and only if it is created `exported`."""

from typing import Annotated

from cryptography import x509
from msgspec import Meta, Struct

from conclave.engines.pki.encoding import fields
from conclave.engines.pki.encoding.algorithms import PrivateKey, key_kind
from conclave.engines.pki.encoding.formats import written_key
from conclave.engines.pki.operations.imports import read_bundle
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import Key, catalog_of, check_name, editable_catalog, private_key_of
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


class NameKey(Struct):
    key_name: fields.KeyName = ""


class GenerateKey(NameKey):
    """The fields of a new key."""

    key_type: fields.KeyType = "rsa"
    key_bits: fields.KeyBits = 0
    managed_key_name: ManagedKey = ""
    managed_key_id: ManagedKey = ""
    external_key_ref: ManagedKey = ""


class ImportKey(NameKey):
    """The fields of `keys/import`."""

    pem_bundle: Annotated[str, Meta(description="One unencrypted private key, in PEM form."), MULTILINE] = ""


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
    async def generate_key(self, ctx: Context, exported: str, body: GenerateKey) -> Step:
        """Create a key, `internal` or `exported`."""
        reject_managed_key(body.managed_key_name, body.managed_key_id, body.external_key_ref)
        if exported not in ("internal", "exported"):
            raise InvalidRequest('the "exported" path parameter must be "internal" or "exported"')
        check_name(catalog_of(ctx.storage).keys, "key", body.key_name)
        private = await ctx.in_thread(key_kind(body.key_type, body.key_bits).generate)
        secret = {"private_key": written_key(private)} if exported == "exported" else {}
        return lambda step: Response(_add(step, private, body.key_name) | secret)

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
        """Return the name, type and identifier of a key."""
        key = catalog_of(ctx.storage).key(key_ref)
        identifier = x509.SubjectKeyIdentifier.from_public_key(private_key_of(ctx.storage, key.id).public_key())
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


def _add(ctx: MountContext, private: PrivateKey, name: str) -> dict[str, str]:
    catalog = editable_catalog(ctx.storage)
    key, is_new = catalog.add_key(ctx, private, name)
    if is_new:
        catalog.save(ctx)
        crl.refresh(ctx, [issuer.authority for issuer in catalog.issuers.values() if issuer.key_id == key.id])
    else:
        ctx.warn(f"the mount already has this key; key/{key.id} renames it")
    return _shown(key)


def _shown(key: Key) -> dict[str, str]:
    return {"key_id": key.id, "key_name": key.name, "key_type": key.type}

"""transit/export and byok-export: key material in clear, or wrapped for the import by an external system.

Secret material leaves only if its key is exportable. Public keys and certificates can always be exported.

In this file, `kind` is the part of a key that the client asks for, such as "hmac-key". `key.kind` is the key's type, such as
RSA. For the type `EXTERNAL`, another system holds the private key, so that part cannot be exported.
"""

from collections.abc import Callable
from typing import Annotated, Any, Final

from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from msgspec import Meta, Struct

from conclave.engines.transit import batches, keyset
from conclave.engines.transit.imports import oaep_hash
from conclave.engines.transit.keyset import Key, KeyVersion
from conclave.engines.transit.primitives import EXTERNAL, MlDsaPrivateKey, encode_base64
from conclave.sdk import Context, Engine, InvalidRequest, Later, Response, hints, normalized, operation, or_not_found
from conclave.sdk.crypto import seed_and_public, wrap_key
from conclave.sdk.errors import InvalidReference

EXPORT_MICROSECONDS: Final = 100
WRAP_MICROSECONDS: Final = 2000
"""Estimated times for exporting and for wrapping one version."""
_SECRET_KINDS: Final = ("encryption-key", "signing-key", "hmac-key")
_PUBLIC_KINDS: Final = ("public-key", "certificate-chain")


class Export(Struct):
    """The form of the exported key."""

    format: Annotated[
        str,
        Meta(
            description="raw, der or pem (PKCS #8 or PKIX). By default, RSA and ECDSA keys are PEM (private ones in "
            "PKCS #1 or SEC 1), and others raw."
        ),
    ] = ""


class WrappedExport(Struct):
    """The options of the wrapping."""

    hash: Annotated[
        str, Meta(description="The hash of RSA-OAEP: SHA1, SHA224, SHA256, SHA384 or SHA512."), normalized(str.upper)
    ] = "SHA256"


class ExportOperations(Engine):
    """The part of transit that exports keys."""

    type = "transit-exports"

    @operation("export/{kind}/{name}", read=Export)
    @operation("export/{kind}/{name}/{version}", read=Export)
    def export(self, ctx: Context, kind: str, name: str, body: Export, version: str = "") -> Response | Later:
        """Export an encryption-key, signing-key, hmac-key, public-key or certificate-chain; `{version}` may be `latest`."""
        if kind not in _SECRET_KINDS + _PUBLIC_KINDS:
            raise InvalidRequest(f"invalid export type: {kind}")
        key = or_not_found(keyset.find(ctx, name))
        # `checked` rejects a soft-deleted key.
        _check_kind(keyset.checked(key), kind)
        _check_format(key, kind, body.format)
        return _respond(
            ctx, key, version, lambda number: _exported(key, number, kind, body.format), EXPORT_MICROSECONDS
        )

    @operation("byok-export/{destination}/{source}", read=WrappedExport)
    @operation("byok-export/{destination}/{source}/{version}", read=WrappedExport)
    @hints(title="Export a wrapped key")
    def export_wrapped(
        self, ctx: Context, destination: str, source: str, body: WrappedExport, version: str = ""
    ) -> Response | Later:
        """Return the exportable key `{source}`, wrapped for the RSA key `{destination}` of this mount."""
        found_target = keyset.find(ctx, destination)
        found = keyset.find(ctx, source)
        if found_target is None:
            raise InvalidReference("no such destination key to export to")
        if found is None:
            raise InvalidReference("no such source key for export")
        target = keyset.checked(found_target)
        key = keyset.checked(found)
        if not key.is_exportable:
            raise InvalidRequest("key is not exportable")
        receiver = None if target.kind.is_symmetric else target.versions[target.latest_version].public
        if not isinstance(receiver, rsa.RSAPublicKey):
            raise InvalidRequest(f"the destination must be an RSA key, not of type {target.type}")
        algorithm = oaep_hash(body.hash)

        def wrapped(number: int) -> str:
            return encode_base64(wrap_key(_with_secret(key, number).key, receiver, algorithm, ctx.random))

        return _respond(ctx, key, version, wrapped, WRAP_MICROSECONDS)


def _check_kind(key: Key, kind: str) -> None:
    if kind in _SECRET_KINDS and not key.is_exportable:
        raise InvalidRequest("private key material is not exportable")
    if kind == "encryption-key" and not key.kind.encrypts:
        raise InvalidRequest("encryption not supported for the key")
    if kind == "signing-key" and not key.kind.signs:
        raise InvalidRequest("signing not supported for the key")
    # `is_symmetric` is true for every type without a generator of key pairs. That includes `EXTERNAL`, whose versions may
    # have public keys.
    if kind == "public-key" and key.kind.is_symmetric and key.kind is not EXTERNAL:
        raise InvalidRequest(f"unknown key type {key.type} for export type public-key")
    if kind == "certificate-chain" and not key.kind.signs:
        raise InvalidRequest("certificate chain not supported for keys that do not support signing")


def _check_format(key: Key, kind: str, form: str) -> None:
    if kind == "certificate-chain":
        possible = ["pem"]
    elif key.kind is EXTERNAL:
        possible = ["der", "pem"]
    elif kind == "hmac-key" or key.kind.is_symmetric:
        possible = ["raw"]
    else:
        possible = ["der", "pem"] if key.type.startswith(("rsa-", "ecdsa-")) else ["raw", "der", "pem"]
    if form and form not in possible:
        raise InvalidRequest(f"invalid format: {form}; this export supports {', '.join(possible)}")


def _respond(ctx: Context, key: Key, wanted: str, show: Callable[[int], str], microseconds: int) -> Response | Later:
    # `wanted` is the version in the path, such as "2", "v2" or "latest"; empty for all usable versions. `show` exports one
    # version by its number, and takes about `microseconds`. If the total is long, `run_one` does the work in a thread.
    numbers = [_wanted_version(key, wanted.removeprefix("v"))] if wanted else key.usable_versions()

    def exported() -> dict[str, Any]:
        return {"keys": {str(number): show(number) for number in numbers}, "name": key.name, "type": key.type}

    return batches.run_one(ctx, exported, microseconds=len(numbers) * microseconds)


def _wanted_version(key: Key, wanted: str) -> int:
    if wanted == "latest":
        return key.latest_version
    if not (wanted.isascii() and wanted.isdecimal()) or len(wanted) > 9:
        raise InvalidRequest("invalid key version")
    number = int(wanted)
    if number < key.min_decryption_version:
        raise InvalidRequest("version for export is below minimum decryption version")
    if number not in key.versions:
        raise InvalidRequest("version does not exist or cannot be found")
    return number


def _exported(key: Key, number: int, kind: str, form: str) -> str:
    version = key.versions[number]
    if kind == "hmac-key":
        return encode_base64(version.hmac_key)
    if kind == "public-key":
        if not version.public_text:
            raise InvalidRequest(f"version {number} of this key has no stored public key")
        return _public_text(version, form)
    if kind == "certificate-chain":
        if not version.certificate_chain:
            raise InvalidRequest("selected key version does not have a certificate chain imported")
        return version.certificate_chain
    if key.kind.is_symmetric:
        return encode_base64(version.key)
    return _private_text(_with_secret(key, number), form)


def _with_secret(key: Key, number: int) -> KeyVersion:
    version = key.versions[number]
    if not version.key:
        raise InvalidRequest(f"version {number} of this key has no private part that could be exported")
    return version


def _public_text(version: KeyVersion, form: str) -> str:
    if form == "der":
        return encode_base64(version.public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))
    if form == "pem":
        return version.public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    return version.public_text


def _private_text(version: KeyVersion, form: str) -> str:
    if form == "der":
        return encode_base64(version.key)
    private = version.private
    if form == "pem":
        return private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    # What remains is the key type's default: raw for Ed25519 and ML-DSA, PKCS #1 for RSA, and SEC 1 for ECDSA.
    if isinstance(private, ed25519.Ed25519PrivateKey):
        return encode_base64(seed_and_public(private))
    if isinstance(private, MlDsaPrivateKey):
        return encode_base64(private.private_bytes_raw())
    return private.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode()

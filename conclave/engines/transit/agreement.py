"""transit/derive-key: a symmetric key that two parties compute from their own private and the other's public key.

It is HKDF-SHA256 (RFC 5869), without salt and info, of the ECDH secret (NIST SP 800-56A). The new key counts as imported and
does not rotate, because the peer would not know the new version. Source: the behaviour of a real server, as measured.
"""

from typing import Annotated

from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Meta, Struct

from conclave.engines.transit import keyset, primitives
from conclave.engines.transit.keyset import HMAC_KEY_BYTES, Key, KeyVersion
from conclave.sdk import MULTILINE, Context, Engine, InvalidRequest, Response, hints, operation, refers_to


class DeriveKey(Struct):
    """The two keys of an agreement."""

    base_key_name: Annotated[str, Meta(description="Required. An ECDSA key of this mount."), refers_to("keys")] = ""
    base_key_version: Annotated[int, Meta(description="The version of the base key; 0 for the latest.")] = 0
    peer_public_key: Annotated[
        str, Meta(description="Required. The peer's key on the same curve, PEM.", max_length=16384), MULTILINE
    ] = ""
    derived_key_type: Annotated[str, Meta(description="The type of the new key, a symmetric cipher.")] = "aes256-gcm96"
    key_derivation_algorithm: Annotated[str, Meta(description="Must be ecdh.")] = "ecdh"


class AgreementOperations(Engine):
    """The part of transit that agrees on keys with a peer."""

    type = "transit-agreement"

    @operation("derive-key/{name}", update=DeriveKey)
    @hints(title="Derive a key", belongs_to="")
    def derive_key(self, ctx: Context, name: str, body: DeriveKey) -> Response:
        """Create a symmetric key by ECDH with a peer's public key."""
        if body.key_derivation_algorithm != "ecdh":
            raise InvalidRequest(f"key derivation algorithm {body.key_derivation_algorithm} not supported")
        kind = keyset.kind_named(body.derived_key_type)
        if not kind.key_bytes:
            raise InvalidRequest(f"derived_key_type must be a symmetric cipher, not {kind.name}")
        if keyset.find(ctx, name) is not None:
            raise InvalidRequest(f"key {name!r} already exists")
        material = primitives.derive(_shared_secret(ctx, body), context=b"", length=kind.key_bytes)
        version = KeyVersion(created_ns=ctx.now_ns, key=material, hmac_key=ctx.random(HMAC_KEY_BYTES))
        keyset.save(ctx, Key(name, kind.name, {1: version}, is_imported=True, allows_rotation=False))
        return Response()


def _shared_secret(ctx: Context, body: DeriveKey) -> bytes:
    if not body.peer_public_key:
        raise InvalidRequest("peer public key not provided")
    is_name = body.base_key_name and "/" not in body.base_key_name
    found = keyset.find(ctx, body.base_key_name) if is_name else None
    base = keyset.checked(found, "specified base key not found")
    if not base.type.startswith("ecdsa-"):
        raise InvalidRequest(f"base key type {base.type} does not support key agreement")
    private = base.private_key(base.version_for(body.base_key_version, "derivation"))
    try:
        peer = primitives.parse_public(body.peer_public_key)
        primitives.check_type(base.kind, peer)
    except ValueError as error:
        raise InvalidRequest(f"peer_public_key: {error}") from None
    assert isinstance(private, ec.EllipticCurvePrivateKey), "the type was checked"
    assert isinstance(peer, ec.EllipticCurvePublicKey), "the type was checked"
    return private.exchange(ec.ECDH(), peer)

"""External account binding: a client with a token gets a key that registers one ACME account in one directory.

ACME requests have no token. A *binding* ties a new account to somebody who has one. It is an id with an HMAC key, with which
the ACME client signs its account's public key when it registers. The registration deletes the binding (`accounts.py`).

A *directory* is one of the mount's entry points for ACME clients (`directory.py`). Its `path` lacks the last segment of its
URL, the word "directory".

Source: RFC 8555, section 7.3.4; Vault's API page "PKI secrets engine".
"""

import hmac
from typing import Any, Final

from conclave.engines.pki.acme import jws, records
from conclave.engines.pki.acme.exchange import Call, timestamp
from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import BINDINGS, Binding
from conclave.sdk import Context, NotFound, Response
from conclave.sdk.crypto import equal, new_uuid

DETAILS_MAX: Final = 1000
"""A listing shows the details of this many bindings, because each takes a read."""
KEY_BYTES: Final = 48
"""The ACME client dehydrated 0.7.0 fails unless this is a multiple of 16."""
_PREFIX: Final = jws.decode("vault-eab-0-", "prefix")
"""The first bytes of each key, so that its Base64 form starts with "vault-eab-0-".

Secret scanners know that text, and it keeps a key from beginning with a dash on command lines.
"""
_HASHES: Final = {"HS256": "sha256", "HS384": "sha384", "HS512": "sha512"}


def create(ctx: Context, directory: str) -> Response:
    """Create a binding for the directory at this path."""
    binding_id = new_uuid(ctx.random)
    binding = Binding(directory, _PREFIX + ctx.random(KEY_BYTES - len(_PREFIX)), ctx.wall_ns)
    ctx.storage.put(BINDINGS + binding_id, binding)
    return Response({"id": binding_id, "key": jws.encode(binding.key), **_details(binding)})


def listed(ctx: Context, ids: list[str]) -> Response:
    """Return a listing with details, but without keys."""
    if not ids:
        raise NotFound
    if len(ids) > DETAILS_MAX:
        ctx.warn(f"key_info shows the first {DETAILS_MAX} bindings; use after and limit for the others")
    found = {each: ctx.storage.get(BINDINGS + each, Binding) for each in ids[:DETAILS_MAX]}
    return Response({"keys": ids, "key_info": {each: _details(binding) for each, binding in found.items() if binding}})


def _details(binding: Binding) -> dict[str, str]:
    created = timestamp(binding.created_ns)
    return {"acme_directory": f"{binding.directory}directory", "created_on": created, "key_type": "hs"}


def verified_id(call: Call, sent: jws.Signed | None) -> str:
    """Check the binding of a new account, and return its id; empty if there is none and none is required.

    Raises:
        Problem: it is missing or invalid.
    """
    if sent is None:
        if call.directory.settings.requires_binding:
            raise Problem("externalAccountRequired", "the request must include 'externalAccountBinding'")
        return ""
    # The binding is a signed message within the request. Its `kid` is the binding's id, and its payload the account's key.
    message = jws.parse(sent, call.message.header.url)
    digest = _HASHES.get(message.header.alg)
    if digest is None or message.header.nonce:
        raise Problem("malformed", f"a binding has no nonce, and one of the algorithms {', '.join(_HASHES)}")
    binding = records.find(call.ctx.storage, BINDINGS, message.header.kid, Binding)
    if binding is None or not equal(message.signature, hmac.digest(binding.key, message.signed, digest)):
        raise Problem("unauthorized", "the binding is unknown or already used, or its key is wrong")
    if binding.directory != call.directory.path:
        raise Problem("unauthorized", f"the binding belongs to {binding.directory}directory")
    if jws.Key.of(message.read(dict[str, Any])) != call.key:
        raise Problem("malformed", "the binding was signed for another account key")
    return message.header.kid

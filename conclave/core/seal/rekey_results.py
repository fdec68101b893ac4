"""The response to the last key share of a ceremony, kept briefly in case its sender did not get it.

In a rekeying *ceremony*, share holders enter their key shares one by one, under the ceremony's nonce. The new shares take
effect with the commit of their entry, and are returned in a single response. If that response is lost with the leader or a
connection, nobody could unseal the cluster any more. So the sender can enter the same share again with the same nonce, at any
node, and gets the same response. Other shares reveal nothing.

The stored response is part of the state, and the leader deletes it after some minutes. But archives keep the record,
secondaries have the keyring, and the last share may have leaked. So the response is encrypted twice: with a key from that
share, and by `store_secret` with the root key.

The *join key* is derived from the unseal key (`join_proofs.py`), so it changes with each new unseal key.
"""

import hmac
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret
from conclave.core.state.local_records import JOIN_KEY, REKEY_RESULT
from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.formats.durations import NANOSECONDS
from conclave.storage.barrier.keyring import unwrap, wrap

RESULT_SECONDS: Final = 600
"""How long a response is kept: long enough to check what happened, and to repeat the request."""
_PURPOSE: Final = b"conclave last answer key v1"


class RekeyResult(Struct, array_like=True, frozen=True):
    """A response, and the proof that its receiver must have. New fields go last, with defaults.

    Attributes:
        proof: a keyed hash of the nonce and the share.
        response: JSON, encrypted with a key from the share; plain JSON only in a record of an earlier release.
        until_ns: by the cluster's clock.
        join_key: the key of `proof`, which is the cluster's join key at that time. Empty means the current one;
            `carry_result` fills it in before a change of the automatic seal replaces the join key.
    """

    proof: bytes
    response: bytes
    until_ns: int
    join_key: bytes = b""


def store_result(view: StateView, keys: Keys, nonce: str, share: bytes, response: dict[str, Any]) -> None:
    """Store the response to a share, in the same entry as the change that it reports."""
    until_ns = view.now_ns + RESULT_SECONDS * NANOSECONDS
    text = msgspec.json.encode(response)
    kept = RekeyResult(_proof(view, keys, nonce, share), wrap(_key(share), _PURPOSE, text), until_ns)
    store_secret(view, keys, REKEY_RESULT, msgspec.msgpack.encode(kept))


def stored_result(view: StateView, keys: Keys, nonce: str, share: bytes) -> dict[str, Any] | None:
    """Return the stored response for this share and nonce; None if there is none, or if it has expired."""
    kept = _kept(view, keys)
    if kept is None or view.now_ns >= kept.until_ns:
        return None
    if not hmac.compare_digest(kept.proof, _proof(view, keys, nonce, share, kept.join_key)):
        return None
    # Only a record of an earlier release has plain JSON.
    text = kept.response if kept.response.startswith(b"{") else unwrap(_key(share), _PURPOSE, kept.response)
    return msgspec.json.decode(text, type=dict[str, Any])


def carry_result(view: StateView, keys: Keys) -> None:
    """Save the join key in the record, so that its proof stays valid. Call this before an automatic seal replaces its key."""
    kept = _kept(view, keys)
    if kept is not None and not kept.join_key:
        kept = msgspec.structs.replace(kept, join_key=read_secret(view, keys, JOIN_KEY) or b"")
        store_secret(view, keys, REKEY_RESULT, msgspec.msgpack.encode(kept))


def forget_result(view: StateView, keys: Keys) -> int:
    """Delete an expired result, as a step of the leader's background job. Return the number of deleted records: 0 or 1."""
    kept = _kept(view, keys)
    if kept is None or view.now_ns < kept.until_ns:
        return 0
    view.area(AREA_CLUSTER).delete(REKEY_RESULT)
    return 1


def _kept(view: StateView, keys: Keys) -> RekeyResult | None:
    encoded = read_secret(view, keys, REKEY_RESULT)
    return None if encoded is None else msgspec.msgpack.decode(encoded, type=RekeyResult)


def _key(share: bytes) -> bytes:
    return hmac.digest(share, _PURPOSE, "sha256")


def _proof(view: StateView, keys: Keys, nonce: str, share: bytes, join_key: bytes = b"") -> bytes:
    """Return a MAC of the nonce and the share. Its key is the join key, so a later change of the shares invalidates it."""
    current = join_key or read_secret(view, keys, JOIN_KEY) or b""
    return hmac.digest(current, b"conclave last answer v1\0" + nonce.encode() + b"\0" + share, "sha256")

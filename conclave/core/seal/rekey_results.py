"""The answer to the last key share of a ceremony, kept briefly in case its sender did not get it.

New key shares take effect with the commit of their entry, and are returned in a single answer. If that is lost with the
leader or a connection, nobody could unseal the vault any more. So the sender can enter the same share again with the same
nonce, at any node, and gets the same answer. Other shares reveal nothing.

It is part of the state, sealed with the key term of the new shares, and the leader deletes it after some minutes.
"""

import hmac
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.core.seal.unsealing import JOIN_KEY
from conclave.core.state.view import AREA_CLUSTER, Services
from conclave.formats.durations import NANOSECONDS

ANSWER_SECONDS: Final = 600
"""How long an answer is kept: long enough to check what happened, and to repeat the request."""
LAST_ANSWER: Final = "last-answer"


class LastAnswer(Struct, array_like=True, frozen=True):
    """An answer, and the proof that its receiver must have. New fields go last, with defaults.

    Attributes:
        proof: a keyed hash of the nonce and the share.
        answer: JSON.
        until_ns: by the vault's clock.
        join_key: the key of the proof, if the state has a newer one.
    """

    proof: bytes
    answer: bytes
    until_ns: int
    join_key: bytes = b""


def keep_answer(services: Services, nonce: str, share: bytes, answer: dict[str, Any]) -> None:
    """Store the answer to a share, in the same entry as the change that it reports."""
    until_ns = services.now_ns + ANSWER_SECONDS * NANOSECONDS
    kept = LastAnswer(_proof(services, nonce, share), msgspec.json.encode(answer), until_ns)
    services.area(AREA_CLUSTER).put(LAST_ANSWER, kept)


def answer_again(services: Services, nonce: str, share: bytes) -> dict[str, Any] | None:
    """Return the stored answer for this share and nonce; None if there is none, or if it has expired."""
    kept = services.area(AREA_CLUSTER).get(LAST_ANSWER, LastAnswer)
    if kept is None or services.now_ns >= kept.until_ns:
        return None
    if not hmac.compare_digest(kept.proof, _proof(services, nonce, share, kept.join_key)):
        return None
    return msgspec.json.decode(kept.answer, type=dict[str, Any])


def carry_answer(services: Services) -> None:
    """Keep the answer valid; call this before an automatic seal replaces its unseal key."""
    cluster = services.area(AREA_CLUSTER)
    kept = cluster.get(LAST_ANSWER, LastAnswer)
    if kept is not None and not kept.join_key:
        cluster.put(LAST_ANSWER, msgspec.structs.replace(kept, join_key=cluster.get(JOIN_KEY) or b""))


def forget_answer(services: Services) -> int:
    """Delete an expired answer; return whether there was one (0 or 1). A background step."""
    cluster = services.area(AREA_CLUSTER)
    kept = cluster.get(LAST_ANSWER, LastAnswer)
    if kept is None or services.now_ns < kept.until_ns:
        return 0
    cluster.delete(LAST_ANSWER)
    return 1


def _proof(services: Services, nonce: str, share: bytes, join_key: bytes = b"") -> bytes:
    """Return a value that requires this share and nonce, and the present key shares."""
    present = join_key or services.area(AREA_CLUSTER).get(JOIN_KEY) or b""
    return hmac.digest(present, b"conclave last answer v1\0" + nonce.encode() + b"\0" + share, "sha256")

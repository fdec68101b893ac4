"""Finds out whether the members could unseal the state of another cluster by themselves, before a forced restore.

A snapshot of another cluster brings its own seal. A member can open that seal without an operator only if the seal is
automatic, and the member's *key service*, such as a cloud's KMS, decrypts the snapshot's unseal key. So each member asks its
own key service.

A message has only *clear records* of the snapshot: those that a sealed node can read, here the seal's configuration and the
wrapped root key (`storage/barrier/seal.py`). A response says only yes or no.
"""

import logging
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from conclave.cluster.errors import ClusterError
from conclave.cluster.replica import Peers
from conclave.sdk.seals import SealFailed
from conclave.storage.barrier.seal import ROOT_KEY_KEY, SEAL_CONFIG_KEY, SealConfig, unwrap_root_key
from conclave.storage.errors import Corrupt, WrongKey
from conclave.system.lifecycle.seals.choice import Seals
from conclave.tasks import together

log = logging.getLogger(__name__)

SEAL_PREFIX: Final = b"foreign seal 1:"
"""Starts a message between members."""
RESPONSE_SECONDS_MAX: Final = 15.0
"""How long to wait for a member, which has to call its key service before it responds."""
_YES: Final = b"yes"
_NO: Final = b""


async def open_root_key(seals: Seals, clear: Mapping[bytes, bytes]) -> bytes | None:
    """Return the root key in the clear records of a state; None if this node would need an operator for that."""
    try:
        config = SealConfig.decode(clear.get(SEAL_CONFIG_KEY, b""))
        needs_key_shares = config.stored_key is None  # Only an automatic seal stores its unseal key.
        if needs_key_shares or seals.is_migration(config):
            return None
        return unwrap_root_key(await seals.unseal_key(config), clear.get(ROOT_KEY_KEY, b""))
    except (Corrupt, SealFailed, WrongKey) as error:
        log.warning("this node's seal does not open a snapshot", extra={"reason": str(error)})
        return None


async def unable_members(peers: Peers, node_ids: Iterable[str], clear: Mapping[bytes, bytes]) -> list[str]:
    """Return the members that do not confirm that their seal opens a state."""
    message = SEAL_PREFIX + msgspec.msgpack.encode({key: clear[key] for key in (SEAL_CONFIG_KEY, ROOT_KEY_KEY)})

    async def confirms(node_id: str) -> bool:
        try:
            return await peers.call_member(node_id, message, timeout_seconds=RESPONSE_SECONDS_MAX) == _YES
        except ClusterError:
            return False

    asked = sorted(node_ids)
    responses = await together(map(confirms, asked))
    return [node_id for node_id, is_able in zip(asked, responses, strict=True) if not is_able]


async def confirm_seal(seals: Seals, message: bytes) -> bytes:
    """Handle the message of `unable_members`."""
    try:
        clear = msgspec.msgpack.decode(message.removeprefix(SEAL_PREFIX), type=dict[bytes, bytes])
    except msgspec.MsgspecError:
        return _NO
    return _YES if await open_root_key(seals, clear) else _NO

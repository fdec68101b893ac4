"""New key shares and root tokens, encrypted with their holders' PGP keys; and the backup of such shares.

Shares and tokens are created and encrypted before anything changes, so an unusable key cannot leave a cluster that nobody can
open. As in Vault, the plaintext of a message is the share's hex form, and the same key may get several shares.
"""

import asyncio
import base64
from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct

from conclave.core.routing.namespaces import SHARE_BACKUPS
from conclave.core.state.local_records import RECOVERY_KEYS_BACKUP, UNSEAL_KEYS_BACKUP
from conclave.core.state.view import AREA_CLUSTER, AREA_NAMESPACES, StateView
from conclave.crypto.pgp.encryption import Encrypted, encrypt
from conclave.crypto.pgp.keys import PgpError
from conclave.sdk.errors import InternalError, InvalidRequest

MESSAGES_BYTES_MAX: Final = 160 << 10
"""The encrypted shares of one request together, so that their response fits into a log entry. One takes 200 to 620 bytes."""


class Backup(Struct, array_like=True, frozen=True):
    """The encrypted shares of a rekeying. Stored: new fields go last, with defaults."""

    nonce: str  # the id of that rekeying
    shares: tuple[Encrypted, ...]

    def describe(self) -> dict[str, Any]:
        """Return the shares by fingerprint, in hex and in Base64."""
        messages: dict[str, list[bytes]] = {}
        for share in self.shares:
            messages.setdefault(share.fingerprint, []).append(share.message)
        in_hex = {}
        in_base64 = {}
        for fingerprint, of_holder in messages.items():
            in_hex[fingerprint] = [message.hex() for message in of_holder]
            in_base64[fingerprint] = [base64.b64encode(message).decode() for message in of_holder]
        return {"nonce": self.nonce, "keys": in_hex, "keys_base64": in_base64}


class Backups:
    """The stored backup of the unseal key's shares, of the recovery keys, or of the shares of a namespace."""

    def __init__(self, view: StateView, *, is_recovery: bool) -> None:
        if view.namespace.id:  # It is not the root namespace. The backup is kept outside the namespace's own storage.
            self._area = view.root.area(AREA_NAMESPACES)
            self._name = SHARE_BACKUPS + view.namespace.id
        else:
            self._area = view.area(AREA_CLUSTER)
            self._name = RECOVERY_KEYS_BACKUP if is_recovery else UNSEAL_KEYS_BACKUP

    def get(self) -> Backup | None:
        """Return the backup; None if there is none."""
        return self._area.get(self._name, Backup)

    def put(self, backup: Backup) -> None:
        """Replace the backup."""
        self._area.put(self._name, backup)

    def delete(self) -> None:
        """Remove the backup, if there is one."""
        self._area.delete(self._name)


def require_one_each(field: str, keys: Sequence[str], share_count: int) -> None:
    """Check that there is a key for each share, or no key at all.

    Raises:
        InvalidRequest: the numbers differ.
    """
    if keys and len(keys) != share_count:
        raise InvalidRequest(f"incorrect number of PGP keys: {field} has {len(keys)}, for {share_count} shares")


async def encrypt_shares(field: str, keys: Sequence[str], shares: Sequence[bytes]) -> tuple[Encrypted, ...]:
    """Encrypt each share with the key at its position; return nothing if there are no keys.

    Raises:
        InvalidRequest: the numbers differ, or a key cannot be used; the message names the request's `field`.
    """
    require_one_each(field, keys, len(shares))
    return await _encrypted(field, keys, [share.hex() for share in shares]) if keys else ()


async def encrypt_token(field: str, key: str, token: str) -> Encrypted:
    """Encrypt a token; errors as for `encrypt_shares`."""
    return (await _encrypted(field, [key], [token]))[0]


async def _encrypted(field: str, keys: Sequence[str], plaintexts: Sequence[str]) -> tuple[Encrypted, ...]:
    try:
        found = await asyncio.to_thread(encrypt, keys, plaintexts)
    except PgpError as error:
        raise InvalidRequest(f"error parsing PGP key in {field}: {error}") from None
    except OSError as error:
        raise InternalError(f"cannot encrypt with PGP: {error}") from None
    if sum(len(each.message) for each in found) > MESSAGES_BYTES_MAX:
        raise InvalidRequest(f"the keys in {field} have too many subkeys for encryption")
    return tuple(found)

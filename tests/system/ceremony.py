"""Short ways for tests to hold ceremonies, and what somebody can open who has old shares and an old copy of the state."""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from conclave.core.request.outcomes import Outcome
from conclave.storage.barrier import shamir
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import unwrap_keyring
from conclave.storage.barrier.seal import CLEAR_KEYS, KEYRING_KEY, ROOT_KEY_KEY, unwrap_root_key
from conclave.storage.errors import Corrupt, WrongKey
from tests.support.fakes import FakeVault, data_of

INIT, UPDATE, VERIFY = "sys/rotate/root/init", "sys/rotate/root/update", "sys/rotate/root/verify"
NEW = {"secret_shares": 3, "secret_threshold": 2}


class Writes(Protocol):
    """A vault of a test."""

    async def write(self, path: str, fields: Any = None) -> Outcome:
        """Return the outcome of a write with the root token."""


async def begun(vault: Writes, **more: Any) -> str:
    """Begin to make new shares, and return the nonce."""
    return str(data_of(await vault.write(INIT, NEW | more))["nonce"])


async def give(vault: Writes, nonce: str, shares: Sequence[str], path: str = UPDATE) -> Outcome:
    """Give shares, and return the outcome of the last one."""
    for share in shares[:-1]:
        data_of(await vault.write(path, {"key": share, "nonce": nonce}))
    return await vault.write(path, {"key": shares[-1], "nonce": nonce})


async def new_shares(vault: Writes, shares: Sequence[str], **more: Any) -> list[str]:
    """Make new shares with the present ones, and return them."""
    made = data_of(await give(vault, await begun(vault, **more), shares))
    return list(made["keys"])


async def state_of(fake: FakeVault) -> dict[bytes, bytes]:
    """Return every record of a state, as a backup holds them."""
    await fake.store.flush()
    reader = fake.overlay.open_reader()
    try:
        return dict(reader.pairs())
    finally:
        reader.close()


def thief(shares: Sequence[str], state: Mapping[bytes, bytes]) -> Thief:
    """Return somebody who has shares, and a copy of the state that they open."""
    given = [bytes.fromhex(share) for share in shares]
    unseal_key = given[0] if len(given) == 1 else shamir.combine(given)
    return Thief(unwrap_root_key(unseal_key, state[ROOT_KEY_KEY]), state)


class Thief:
    """Somebody who has opened a copy of the state."""

    def __init__(self, root_key: bytes, state: Mapping[bytes, bytes]) -> None:
        self._root_key = root_key
        self._barrier = Barrier(unwrap_keyring(root_key, state[KEYRING_KEY]))
        self._known = state

    def opens(self, records: Mapping[bytes, bytes]) -> list[bytes]:
        """Return the keys of the records that are new to him, and that he can open."""
        return [
            key
            for key, value in records.items()
            if self._known.get(key) != value
            and (self._opens_clear(value) if key in CLEAR_KEYS else self._opens(key, value))
        ]

    def _opens_clear(self, value: bytes) -> bool:
        try:
            unwrap_keyring(self._root_key, value)
        except WrongKey:
            return False
        return True

    def _opens(self, location: bytes, value: bytes) -> bool:
        try:
            self._barrier.decrypt_record(location, value)
        except Corrupt:
            return False
        return True

"""The seal: its configuration, the wrapped root key, and the records that a sealed node can read.

Key shares restore the *unseal key*, which unwraps the *root key*, which unwraps the keyring (`keyring.py`). To
*wrap* a key is to encrypt it with another one.

A sealed node must know how many shares it needs, and must be able to check the unseal key that they restore. So three *clear
records* are not encrypted by the keyring: the seal's configuration, the wrapped root key, and the wrapped keyring. They have
fixed storage keys in a directory of their own, and are replicated like all others. They reveal only that this is a Conclave
node and how many shares it has. With an automatic seal, the configuration also holds the unseal key, encrypted by a key
service.

The root key is wrapped in one of two ways. A new unseal key wraps it directly. When only the root key is replaced, the
unseal key is not available; then the *unseal public key* wraps it. That is the public half of an X25519 key pair (RFC
7748) that is derived from the unseal key: anyone can encrypt with it, and only the unseal key decrypts.
"""

from collections.abc import Callable, Iterable, Mapping
from hashlib import blake2b
from typing import Final

import msgspec
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import KEY_BYTES, WRAP_OVERHEAD_BYTES, WRAP_VERSION, unwrap, wrap
from conclave.storage.barrier.shamir import SHARES_MAX
from conclave.storage.errors import Corrupt, InvalidSealConfig, WrongKey

VERSION: Final = 1
SHAMIR: Final = "shamir"
ROOT_KEY_PURPOSE: Final = b"conclave root key under unseal key"
PUBLIC_KEY_VERSION: Final = 2
"""The version byte of a root key that is wrapped by the unseal public key."""
PUBLIC_KEY_BYTES: Final = 32
_PUBLIC_KEY_WRAPPED_BYTES: Final = 1 + PUBLIC_KEY_BYTES + WRAP_OVERHEAD_BYTES + KEY_BYTES


def _clear_key(name: bytes) -> bytes:
    return CLEAR_DIRECTORY + blake2b(name, digest_size=16, person=b"conclave.clear").digest()


CLEAR_DIRECTORY: Final = blake2b(b"clear records", digest_size=16, person=b"conclave.clear").digest()
"""Id of the directory of records that a sealed node can read (16 bytes, the same in every cluster)."""
SEAL_CONFIG_KEY: Final = _clear_key(b"seal configuration")
ROOT_KEY_KEY: Final = _clear_key(b"root key")
KEYRING_KEY: Final = _clear_key(b"keyring")
CLEAR_KEYS: Final = frozenset({SEAL_CONFIG_KEY, ROOT_KEY_KEY, KEYRING_KEY})
"""All records of a state that its keyring does not encrypt."""


class StoredKey(msgspec.Struct, frozen=True, array_like=True):
    """The unseal key, encrypted by a key service. New fields go last, with defaults.

    Attributes:
        ciphertext: in the service's own format.
        key_id: names the service's key and its version.
        fingerprint: a hash of the settings that locate that key (16 bytes).
    """

    ciphertext: bytes
    key_id: str
    fingerprint: bytes

    @property
    def service_key(self) -> tuple[str, bytes]:
        """The key id and the fingerprint, which together identify the service's key."""
        return self.key_id, self.fingerprint


class SealConfig(msgspec.Struct, frozen=True, array_like=True):
    """How the unseal key is protected. With an automatic seal, the shares are those of the recovery key.

    Attributes:
        secret_shares: 1 to 255; 0 for an automatic seal without recovery keys.
        secret_threshold: how many shares restore the key; at least 2 if there are several.
        type: "shamir", or the type of an automatic seal.
        nonce: identifies a rekey operation; empty outside of one.
        stored_key: only for automatic seals.
        recovery_hash: only for automatic seals; see `system/lifecycle/unseal/recovery_keys.py`.
        retired_key: the `StoredKey.service_key` that another configuration has last replaced.
        restored_tag: set if a node without keys has restored this state from an archive. It holds the MAC of the
            last restored segment, which the node checks when it is unsealed; see `storage/archive/epochs.py`.
    """

    secret_shares: int
    secret_threshold: int
    type: str = SHAMIR
    nonce: str = ""
    stored_key: StoredKey | None = None
    recovery_hash: bytes = b""
    retired_key: tuple[str, bytes] | None = None
    restored_tag: bytes = b""

    @property
    def is_automatic(self) -> bool:
        """Whether a key service protects the unseal key."""
        return self.type != SHAMIR

    @property
    def key_id(self) -> str:
        """The id of the key service's key; empty for key shares."""
        return self.stored_key.key_id if self.stored_key else ""

    def validate(self) -> None:
        """Check the numbers.

        Raises:
            InvalidSealConfig: with the message of Vault's API.
        """
        problem = self._problem()
        if problem:
            raise InvalidSealConfig(f"invalid {'recovery' if self.is_automatic else 'seal'} configuration: {problem}")

    def _problem(self) -> str:
        if self.is_automatic and self.secret_shares == self.secret_threshold == 0:
            return ""
        if self.secret_shares < 1:
            return "shares must be at least one"
        if self.secret_threshold < 1:
            return "threshold must be at least one"
        if self.secret_shares > 1 and self.secret_threshold == 1:
            return "threshold must be greater than one for multiple shares"
        if self.secret_shares > SHARES_MAX:
            return "shares must be less than 256"
        if self.secret_threshold > SHARES_MAX:
            return "threshold must be less than 256"
        if self.secret_threshold > self.secret_shares:
            return "threshold cannot be larger than shares"
        return ""

    def encode(self) -> bytes:
        """Return a version byte and a msgpack array, without the last fields if they are unused."""
        # The first 4 fields end with `nonce`, and the first 7 with `retired_key`.
        fields = msgspec.structs.astuple(self)
        return bytes([VERSION]) + msgspec.msgpack.encode(
            fields if self.restored_tag else fields[: 7 if self.is_automatic else 4]
        )

    @staticmethod
    def decode(encoded: bytes) -> SealConfig:
        """Return the configuration that `encode` wrote.

        Raises:
            Corrupt: the bytes are no configuration of a version this program knows.
        """
        if encoded[:1] != bytes([VERSION]):
            raise Corrupt(f"a seal configuration of version {encoded[:1].hex() or 'none'} is not known")
        try:
            return msgspec.msgpack.decode(memoryview(encoded)[1:], type=SealConfig)
        except msgspec.DecodeError as error:
            raise Corrupt("the seal configuration does not decode") from error


def check_clear_records(records: Mapping[bytes, bytes]) -> None:
    """Check, without the shares, that they will be able to unseal a state with these records.

    Raises:
        Corrupt: one of the three records is missing or unknown.
    """
    config, root_key, keyring = (records.get(key, b"") for key in (SEAL_CONFIG_KEY, ROOT_KEY_KEY, KEYRING_KEY))
    seal_config = SealConfig.decode(config)
    try:
        seal_config.validate()
    except InvalidSealConfig as error:
        raise Corrupt(f"a state cannot be unsealed: {error}") from error
    if seal_config.is_automatic and seal_config.stored_key is None:
        raise Corrupt(f"a seal of type {seal_config.type!r} is not known, or lacks its stored key")
    # The first byte of a wrapped key is its version. This has the length of a wrapped root key for each version.
    root_key_bytes = {WRAP_VERSION: KEY_BYTES + WRAP_OVERHEAD_BYTES, PUBLIC_KEY_VERSION: _PUBLIC_KEY_WRAPPED_BYTES}
    if not root_key or root_key[0] not in root_key_bytes or keyring[:1] != bytes([WRAP_VERSION]):
        raise Corrupt("a wrapped key is missing, or of a version that is not known")
    if len(root_key) != root_key_bytes[root_key[0]] or len(keyring) <= KEY_BYTES + WRAP_OVERHEAD_BYTES:
        raise Corrupt("a wrapped key has a wrong length")


def authenticate(barrier: Barrier, records: Iterable[tuple[bytes, bytes]]) -> None:
    """Decrypt records by their storage keys; raise `Corrupt` if one was changed or moved."""
    for key, encrypted in records:
        if key not in CLEAR_KEYS:
            barrier.decrypt_record(key, encrypted)


def authenticate_earlier(
    barrier: Barrier, records: Iterable[tuple[bytes, bytes]], get_current: Callable[[bytes], bytes | None]
) -> None:
    """Like `authenticate`, for the records of an earlier state. `get_current` returns a record of the newest state.

    After a full rotation has encrypted all records again, the old key terms *end*, and the barrier rejects their records. An
    earlier state may still have such a record. It is accepted if it has been replaced since, and its old key term
    decrypts it.
    """
    replaced = []
    for key, encrypted in records:
        try:
            if key not in CLEAR_KEYS:
                barrier.decrypt_record(key, encrypted)
        except Corrupt:
            if not barrier.has_ended(encrypted) or get_current(key) == encrypted:
                raise
            replaced.append((key, encrypted))
    if replaced:
        authenticate(Barrier(barrier.keyring.for_backups()), replaced)


def wrap_root_key(unseal_key: bytes, root_key: bytes) -> bytes:
    """Return the root key encrypted by the unseal key (32 bytes each)."""
    return wrap(unseal_key, ROOT_KEY_PURPOSE, root_key)


def unwrap_root_key(unseal_key: bytes, wrapped: bytes) -> bytes:
    """Return the root key that `wrap_root_key` or `wrap_root_key_for` encrypted.

    Raises:
        WrongKey: this is not the unseal key that wrapped it.
    """
    if wrapped[:1] != bytes([PUBLIC_KEY_VERSION]):
        return unwrap(unseal_key, ROOT_KEY_PURPOSE, wrapped)
    if len(unseal_key) != KEY_BYTES or len(wrapped) != _PUBLIC_KEY_WRAPPED_BYTES:
        raise WrongKey("the key or the wrapped key has a wrong length")
    return unwrap_with(unseal_private_key_of(unseal_key), ROOT_KEY_PURPOSE, wrapped[1:])


def unseal_public_key_of(unseal_key: bytes) -> bytes:
    """Return the public key that is derived from an unseal key (32 bytes each)."""
    return unseal_private_key_of(unseal_key).public_key().public_bytes_raw()


def wrap_root_key_for(unseal_public_key: bytes, root_key: bytes) -> bytes:
    """Return the root key encrypted for the unseal key that this public key belongs to.

    Returns:
        version (1 byte) + public half of an ephemeral key pair (32) + the root key wrapped by `wrap` (61).
    """
    return bytes([PUBLIC_KEY_VERSION]) + wrap_for(unseal_public_key, ROOT_KEY_PURPOSE, root_key)


def wrap_for(public_key: bytes, purpose: bytes, plaintext: bytes, secret: bytes | None = None) -> bytes:
    """Like `wrap`, for an X25519 public key; raises `ValueError` if that is invalid.

    Args:
        secret: known to both sides. It authenticates the sender, like the pre-shared key of RFC 9180.
    """
    pair = X25519PrivateKey.generate()
    public = pair.public_key().public_bytes_raw()
    shared = pair.exchange(X25519PublicKey.from_public_bytes(public_key))
    return public + wrap(_wrapping_key(shared, public, public_key, secret), purpose, plaintext)


def unwrap_with(private_key: X25519PrivateKey, purpose: bytes, wrapped: bytes, secret: bytes | None = None) -> bytes:
    """Return what `wrap_for` encrypted, or raise `WrongKey`."""
    public = wrapped[:PUBLIC_KEY_BYTES]
    inner = wrapped[PUBLIC_KEY_BYTES:]
    try:
        shared = private_key.exchange(X25519PublicKey.from_public_bytes(public))
    except ValueError as error:  # too short, or a point with which every key exchange gives zero
        raise WrongKey("the wrapped key was changed") from error
    return unwrap(_wrapping_key(shared, public, private_key.public_key().public_bytes_raw(), secret), purpose, inner)


def unseal_private_key_of(unseal_key: bytes) -> X25519PrivateKey:
    """Derive the private half from the unseal key. It is never stored."""
    derived = HKDF(algorithm=SHA256(), length=PUBLIC_KEY_BYTES, salt=None, info=b"conclave unseal lock v1").derive(
        unseal_key
    )
    return X25519PrivateKey.from_private_bytes(derived)


def _wrapping_key(shared: bytes, public: bytes, receiver: bytes, secret: bytes | None) -> bytes:
    """Return the key for one use of `wrap`; both public halves are bound in (RFC 7748, section 6.1)."""
    info = b"conclave locked root key v1" + public + receiver
    return HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=secret, info=info).derive(shared)

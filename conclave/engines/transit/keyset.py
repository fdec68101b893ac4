"""The stored keys of transit: their versions, the permitted operations of each version, and the ciphers.

A key is one record, `key/<name>`. A rotation adds a version. `min_decryption_version` and `min_encryption_version` limit the
usable versions, `min_available_version` the existing ones. Only `export` reveals private halves.

A *derived* key never uses a version's key directly: each request sends a *context*, such as a tenant's id, and gets a key
that is derived from both. A *convergent* key is a derived key that computes the nonce from the plaintext, so that equal
plaintexts give equal ciphertexts, which an application can search for. These results must never change. So a key records by
which scheme it was created: `derives_like_vault`, `has_counter_kdf` and `last_vault_nonce_version`.
"""

import base64
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct

from conclave.engines.transit import primitives
from conclave.engines.transit.primitives import ALL_TYPES, EXTERNAL, KEY_TYPES, Cipher, KeyType, PrivateKey, PublicKey
from conclave.sdk import Collection, Context, InvalidRequest
from conclave.sdk.crypto import ed25519_signer
from conclave.sdk.engine import levels
from conclave.sdk.formats import NANOSECONDS, rfc3339

HMAC_KEY_BYTES: Final = 32
PREFIX: Final = "vault:v"
CIPHERS_KEPT_MAX: Final = 2
"""Number of versions of a key whose ciphers are cached: the newest and the previous one."""
VERSIONS_MAX: Final = 4096
"""Limit of versions per key, which share one record."""
VERSIONS_BYTES_MAX: Final = 1_000_000
"""Limit of their size, about 300 versions of RSA-4096: one entry of the log can hold little more."""
_VERSION_OVERHEAD_BYTES: Final = 24  # per version, in addition to its keys

NOT_FOUND: Final = "encryption key not found"
_NO_CONTEXT: Final = (
    "missing 'context' for key derivation; the key was created using a derived key, which means additional, per-request "
    "information must be included in order to perform operations with the key"
)


class KeyVersion(Struct, array_like=True, frozen=True, dict=True):
    """One version of a key. New fields go last, with defaults."""

    created_ns: int
    key: bytes  # symmetric: the key; else the private key, PKCS #8, or nothing if only the public half was imported
    hmac_key: bytes
    public_text: str = ""
    certificate_chain: str = ""  # PEM, leaf first
    external_ref: str = ""  # "CONFIGURATION:KEY" instead of `key`, for a key that stays in an HSM or another server

    @cached_property
    def private(self) -> PrivateKey:
        """The private key of an asymmetric version; loading it takes as long as signing with it."""
        return primitives.load_private(self.key)

    @cached_property
    def quick_signer(self) -> Callable[[bytes], bytes] | None:
        """The fastest way to sign a short message with an Ed25519 key; None for other keys."""
        return ed25519_signer(self.private) if isinstance(self.private, Ed25519PrivateKey) else None

    @cached_property
    def public(self) -> PublicKey:
        """The public key; some imported versions have nothing else."""
        return self.private.public_key() if self.key else primitives.load_public(self.public_text)

    @property
    def size_bytes(self) -> int:
        """The approximate size in the key's record."""
        text_bytes = len(self.public_text) + len(self.certificate_chain) + len(self.external_ref)
        return len(self.key) + len(self.hmac_key) + text_bytes + _VERSION_OVERHEAD_BYTES


class Key(Struct, array_like=True, frozen=True, dict=True):
    """A key with all its versions. New fields go last, with defaults."""

    name: str
    type: str
    versions: dict[int, KeyVersion]
    latest_version: int = 1
    min_decryption_version: int = 1
    min_encryption_version: int = 0  # 0: no minimum of its own
    min_available_version: int = 0
    is_derived: bool = False
    is_convergent: bool = False
    is_exportable: bool = False
    allows_plaintext_backup: bool = False
    allows_deletion: bool = False
    is_soft_deleted: bool = False
    auto_rotate_period_seconds: int = 0  # see rotation.py
    key_size: int = 0  # in bytes; only for the type `hmac`, which has no fixed size
    is_imported: bool = False  # its latest version was imported
    allows_rotation: bool = True
    # Whether convergent nonces and derived Ed25519 keys are computed as in Vault; otherwise as in Conclave 0.1.0.
    derives_like_vault: bool = False
    # Whether keys are derived by HMAC with a counter instead of HKDF. Vault does so for its oldest and its imported keys.
    has_counter_kdf: bool = False
    last_vault_nonce_version: int = 0  # up to this version, convergent nonces ignore associated data, as in Vault

    @cached_property
    def kind(self) -> KeyType:
        """The properties of its type."""
        return ALL_TYPES[self.type]

    @property
    def is_sound(self) -> bool:
        """Whether its settings fit its versions and its type. That is not certain for a key from a backup or an import."""
        if self.type not in ALL_TYPES:
            return False
        highest_minimum = max(self.min_decryption_version, self.min_encryption_version, self.min_available_version)
        if self.latest_version not in self.versions or highest_minimum > self.latest_version:
            return False
        is_external_type = self.kind is EXTERNAL
        for version in self.versions.values():
            is_external_version = bool(version.external_ref)
            if is_external_version != is_external_type:
                return False
        if self.has_counter_kdf and (self.is_convergent or not self.kind.is_symmetric):
            return False
        if self.is_derived and not self.kind.derives:
            return False
        if self.is_convergent:
            return self.is_derived and self.kind.encrypts
        return True

    def describe(self, ctx: Context, context: bytes = b"") -> dict[str, Any]:
        """Return the key's description for the API; for a derived key, with the public keys for a context."""
        kind = self.kind
        described: dict[str, Any] = {
            "allow_plaintext_backup": self.allows_plaintext_backup,
            "auto_rotate_period": self.auto_rotate_period_seconds,
            "deletion_allowed": self.allows_deletion,
            "derived": self.is_derived,
            "exportable": self.is_exportable,
            "imported_key": self.is_imported,
            "latest_version": self.latest_version,
            "min_available_version": self.min_available_version,
            "min_decryption_version": self.min_decryption_version,
            "min_encryption_version": self.min_encryption_version,
            "name": self.name,
            "soft_deleted": self.is_soft_deleted,
            "supports_decryption": kind.encrypts,
            "supports_derivation": kind.derives,
            "supports_encryption": kind.encrypts,
            "supports_signing": kind.signs,
            "type": self.type,
        }
        if self.is_derived:
            described |= {"kdf": "hkdf_sha256", "convergent_encryption": self.is_convergent}
        if self.has_counter_kdf:
            described |= dict.fromkeys(("kdf", "kdf_mode"), "hmac-sha256-counter")
        if self.is_imported:
            described["imported_key_allow_rotation"] = self.allows_rotation
        if self.is_convergent:
            described["convergent_encryption_version"] = -1
        if self.type == "hmac":
            described["key_size"] = self.key_size
        else:
            described["keys"] = {
                str(number): self._describe_version(ctx, number, context) for number in self.usable_versions()
            }
        return described

    def usable_versions(self) -> list[int]:
        """Return the numbers of the versions that may decrypt or verify."""
        return [number for number in sorted(self.versions) if number >= self.min_decryption_version]

    def _describe_version(self, ctx: Context, number: int, context: bytes) -> Any:
        version = self.versions[number]
        if version.external_ref:
            return version.external_ref
        if self.kind.is_symmetric:
            return ctx.to_wall(version.created_ns) // NANOSECONDS
        return {
            "certificate_chain": version.certificate_chain,
            "creation_time": rfc3339(ctx.to_wall(version.created_ns)),
            "hybrid_public_key": "",  # Vault shows it for every type.
            "name": self.kind.label,
            "public_key": self._shown_public(number, context),
        }

    def _shown_public(self, number: int, context: bytes) -> str:
        if not self.is_derived:
            return self.versions[number].public_text
        return primitives.public_text(self.public_key(number, context)) if context else ""

    def with_version(self, version: KeyVersion) -> Key:
        """Return this key with a new latest version.

        Raises:
            InvalidRequest: the limits do not allow another version.
        """
        check_capacity([*self.versions.values(), version])
        latest = self.latest_version + 1
        return msgspec.structs.replace(self, latest_version=latest, versions={**self.versions, latest: version})

    def with_changed(self, number: int, version: KeyVersion) -> Key:
        """Return this key with one version replaced.

        Raises:
            InvalidRequest: the versions would be too large.
        """
        versions = {**self.versions, number: version}
        check_capacity(list(versions.values()))
        return msgspec.structs.replace(self, versions=versions)

    # -- selection of a version --

    def version_for(self, wanted: int, purpose: str) -> int:
        """Return the version for encrypting or signing: the requested one (0: the latest).

        Raises:
            InvalidRequest: it does not exist, or is no longer allowed.
        """
        if not wanted:
            return self.latest_version  # no minimum is ever above it
        if wanted < 0:
            raise InvalidRequest(f"requested version for {purpose} is negative")
        if wanted > self.latest_version:
            raise InvalidRequest(f"requested version for {purpose} is higher than the latest key version")
        if wanted < self.min_encryption_version:
            raise InvalidRequest(f"requested version for {purpose} is less than the minimum encryption key version")
        # A version that can no longer decrypt or verify must not be used.
        if wanted < self.min_decryption_version or wanted not in self.versions:
            raise InvalidRequest("no such key version")
        return wanted

    def split(self, text: str, what: str) -> tuple[int, str]:
        """Split "vault:v2:payload" into version and payload.

        Args:
            text: the client's text.
            what: "ciphertext" or "signature", for the message.

        Raises:
            InvalidRequest: the text is malformed, or its version is no longer allowed.
        """
        if not text.startswith(PREFIX):
            raise InvalidRequest(f"invalid {what}: no prefix")
        number_text, colon, payload = text.removeprefix(PREFIX).partition(":")
        if not colon:
            raise InvalidRequest(f"invalid {what}: wrong number of fields")
        if not (number_text.isascii() and number_text.isdecimal()) or len(number_text) > 9:
            raise InvalidRequest(f"invalid {what}: version number could not be decoded")
        number = int(number_text)
        if number > self.latest_version:
            raise InvalidRequest(f"invalid {what}: version is too new")
        if number < max(self.min_decryption_version, 1) or number not in self.versions:
            raise InvalidRequest("ciphertext or signature version is disallowed by policy (too old)")
        return number, payload

    # -- key material --

    def cipher(self, number: int, context: bytes) -> Cipher:
        """Return the cipher of a version; for a derived key, that of a context.

        Raises:
            InvalidRequest: a derived key needs a context.
        """
        if self.is_derived:
            return primitives.cipher_of(self.kind, self.symmetric_key(number, context))
        known = self._ciphers.get(number)
        if known is None:
            if len(self._ciphers) >= CIPHERS_KEPT_MAX:
                self._ciphers.clear()
            known = self._ciphers[number] = primitives.cipher_of(self.kind, self.versions[number].key)
        return known

    @cached_property
    def _ciphers(self) -> dict[int, Cipher]:
        """Cached ciphers of keys without derivation, by version; only a few, because each takes kilobytes."""
        return {}

    def symmetric_key(self, number: int, context: bytes) -> bytes:
        """Return the encryption key of a version; for a derived key, that of a context.

        Raises:
            InvalidRequest: a derived key needs a context.
        """
        version = self.versions[number]
        if not self.is_derived:
            return version.key
        if self.has_counter_kdf:
            return primitives.derive_by_counter(version.key, self._context(context))[: self.kind.key_bytes]
        return primitives.derive(version.key, self._context(context), self.kind.key_bytes)

    def convergent_nonce(self, number: int, context: bytes, plaintext: bytes, associated: bytes) -> bytes:
        """Return the nonce of a convergent encryption.

        Raises:
            InvalidRequest: the context is missing.
        """
        if not self.derives_like_vault:
            return primitives.older_convergent_nonce(self.symmetric_key(number, context), plaintext, associated)
        if number <= self.last_vault_nonce_version:  # Applications search for the ciphertexts that Vault returned.
            associated = b""
        kind = self.kind
        derived = primitives.derive(self.versions[number].key, self._context(context), kind.key_bytes + HMAC_KEY_BYTES)
        nonce_key = derived[kind.key_bytes :]  # The bytes before it are the encryption key.
        return primitives.convergent_nonce(nonce_key, plaintext, associated, kind.nonce_bytes)

    def private_key(self, number: int, context: bytes = b"") -> PrivateKey:
        """Return the private key of a version.

        Raises:
            InvalidRequest: a derived key needs a context, or there is only a public half.
        """
        version = self.versions[number]
        if not version.key:
            raise InvalidRequest(f"version {number} of this key does not have a private part")
        if self.is_derived:
            return primitives.derive_ed25519(
                version.private, self._context(context), is_like_vault=self.derives_like_vault
            )
        return version.private

    def public_key(self, number: int, context: bytes = b"") -> PublicKey:
        """Return the public key of a version.

        Raises:
            InvalidRequest: a derived key needs a context.
        """
        return self.private_key(number, context).public_key() if self.is_derived else self.versions[number].public

    @staticmethod
    def _context(context: bytes) -> bytes:
        if not context:
            raise InvalidRequest(_NO_CONTEXT)
        return context


KEYS: Final = Collection("keys/{name}", "key", Key)
_USES: Final = (
    *(f"{verb}/{{name}}" for verb in ("encrypt", "decrypt", "rewrap", "datakey/plaintext", "datakey/wrapped")),
    *(f"{verb}/{{name}}{algorithm}" for verb in ("sign", "verify", "hmac") for algorithm in ("", "/*")),
)
GRANTABLE: Final = levels.usable("keys/{name}", dict.fromkeys(_USES, "update"))
"""What `conclave access grant` offers for a key: the level `use`, which permits `update` on the paths of `_USES`."""


def check_capacity(versions: Sequence[KeyVersion]) -> None:
    """Reject more versions than the limits allow.

    Raises:
        InvalidRequest: there are too many, or they are too large.
    """
    if len(versions) > VERSIONS_MAX:
        raise InvalidRequest(f"a key has at most {VERSIONS_MAX} versions; trim it first")
    if sum(each.size_bytes for each in versions) > VERSIONS_BYTES_MAX:
        raise InvalidRequest(
            f"the versions of a key take at most {VERSIONS_BYTES_MAX} bytes, and {len(versions)} take more; trim it first"
        )


def kind_named(name: str) -> KeyType:
    """Return the type for a new key.

    Raises:
        InvalidRequest: it is unknown.
    """
    if name == EXTERNAL.name:
        raise InvalidRequest("a key of type external-key is created at keys/NAME, with external_key_ref")
    kind = KEY_TYPES.get(name)
    if kind is None:
        raise InvalidRequest(f"unknown key type {name}")
    return kind


def new_version(ctx: Context, kind: KeyType, key_size: int = 0) -> KeyVersion:
    """Create a version of a key type that is quick to generate; symmetric keys use the context's random source."""
    if kind.is_symmetric:
        key = ctx.random(kind.key_bytes or key_size)
        hmac_key = key if kind.name == "hmac" else ctx.random(HMAC_KEY_BYTES)
        return KeyVersion(ctx.now_ns, key, hmac_key)
    assert kind.generate is not None, "all asymmetric types have a generator"
    return version_of(ctx, kind.generate())


def version_of(ctx: Context, private: PrivateKey) -> KeyVersion:
    """Create a version from a private key."""
    public_text = primitives.public_text(private.public_key())
    return KeyVersion(ctx.now_ns, primitives.private_bytes(private), ctx.random(HMAC_KEY_BYTES), public_text)


def find(ctx: Context, name: str) -> Key | None:
    return ctx.storage.recall(KEYS.path(name), Key)


def usable(ctx: Context, name: str, missing: str = NOT_FOUND) -> Key:
    """Return a key for use. `missing` is the message if it does not exist.

    Raises:
        InvalidRequest: it does not exist, or is soft-deleted.
    """
    return checked(find(ctx, name), missing)


def checked(key: Key | None, missing: str = NOT_FOUND) -> Key:
    """Check a key before its use.

    Raises:
        InvalidRequest: it does not exist, or is soft-deleted.
    """
    if key is None:
        raise InvalidRequest(missing)
    if key.is_soft_deleted:
        raise InvalidRequest("refusing to use soft-deleted key")
    return key


def save(ctx: Context, key: Key) -> None:
    ctx.storage.put(KEYS.path(key.name), key)


def join(number: int, payload: bytes, alphabet: str = "") -> str:
    """Return "vault:v2:payload", with the payload in Base64.

    `alphabet` has two characters that replace "+" and "/", as "-_" does for JWS. The padding is then left out.
    """
    if not alphabet:
        return f"{PREFIX}{number}:{primitives.encode_base64(payload)}"
    return f"{PREFIX}{number}:{base64.b64encode(payload, alphabet.encode()).decode().rstrip('=')}"

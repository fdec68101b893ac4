"""The mount's own keys, and their states over time: pending, signing, retired, gone. Pure, except for `new_key`.

A key is *published* while Kubernetes can fetch its public part, to verify tokens. A pending key is published, but does not
sign yet.

A state follows from the stored times, so every node changes keys at the same moment, without waiting for the leader. The
leader's task (`keys.py`) only adds the next key, and erases what is no longer needed.

A retired key has no private part. It stays published until the last token that it may have signed has expired.

For example, a rotation at 12:00 with a `publish_period` of 5m stores key B as `pending`, to sign from 12:05. From then on B
signs, even while the stored record still has A as `signing`. So use `Keyring.signer` or `Keyring.at` to learn the present
state.
"""

import hashlib
from functools import cached_property
from typing import Any, Final

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec import Struct, structs

from conclave.engines.kubernetes_signer.claims import CLOCK_SECONDS
from conclave.engines.kubernetes_signer.config import Config
from conclave.sdk import Storage, jwt
from conclave.sdk.formats import NANOSECONDS, rfc3339
from conclave.sdk.key_pairs import KeyPair, new_private_key, pair_of, url_base64

KEYRING: Final = "keys"
RETIRED_MAX: Final = 64
"""With this many retired keys, a rotation waits until one of them expires."""
_GRACE_SECONDS: Final = 2 * CLOCK_SECONDS
"""A token may begin `CLOCK_SECONDS` after it is signed, and Kubernetes accepts it as long after its expiry."""


class Public(Struct, frozen=True, array_like=True):
    """A public key. New fields go last, with defaults."""

    key_id: str
    algorithm: str
    pem: str

    @classmethod
    def of(cls, key: jwt.Key, algorithm: str) -> Public:
        """Return a key with the id that Kubernetes gives it: the SHA-256 of its DER form."""
        der, pem = (key.public_bytes(form, PublicFormat.SubjectPublicKeyInfo) for form in (Encoding.DER, Encoding.PEM))
        return cls(url_base64(hashlib.sha256(der).digest()), algorithm, pem.decode())

    def describe(self, state: str, published_ns: int, signs_ns: int = 0, expires_ns: int = 0) -> dict[str, Any]:
        """Return an entry for the response of the route `keys`; a time of 0 becomes null.

        `state` is one of the above, or "external" for a key that signs elsewhere (`external_keys.py`).
        """
        return {
            "key_id": self.key_id,
            "algorithm": self.algorithm,
            "public_key": self.pem,
            "state": state,
            "exclude_from_oidc_discovery": state == "external",
            "creation_time": rfc3339(published_ns),
            "activation_time": rfc3339(signs_ns) if signs_ns else None,
            "expiration_time": rfc3339(expires_ns) if expires_ns else None,
        }


class Key(Struct, frozen=True, array_like=True, dict=True):
    """A key that signs, or will. New fields go last, with defaults."""

    public: Public
    pair: KeyPair
    published_ns: int = 0
    signs_ns: int = 0  # when it begins to sign
    needed_until_ns: int = 0  # it stays published until then, for tokens signed under earlier settings

    @cached_property
    def header(self) -> str:
        """The first part of its tokens. kube-apiserver accepts exactly these members."""
        return url_base64(msgspec.json.encode({"alg": self.public.algorithm, "kid": self.public.key_id, "typ": "JWT"}))

    def published(self, now_ns: int, wait_seconds: int = 0) -> Key:
        """Return a new key as it is published now, to sign after a wait."""
        return structs.replace(self, published_ns=now_ns, signs_ns=now_ns + wait_seconds * NANOSECONDS)

    def used_until(self, time_ns: int, config: Config) -> Key:
        """Return this key with `needed_until_ns` extended to cover the tokens that it signs until `time_ns` under `config`.

        If `max_token_ttl` is lowered from 24h to 1h, tokens from before the change still need the public key for 24h. So
        the time is recorded at each change of the settings, and never decreases.
        """
        needed_until_ns = time_ns + (config.max_token_ttl_seconds + _GRACE_SECONDS) * NANOSECONDS
        return structs.replace(self, needed_until_ns=max(self.needed_until_ns, needed_until_ns))


class Retired(Struct, frozen=True, array_like=True):
    """A key that no longer signs. New fields go last, with defaults."""

    public: Public
    published_ns: int
    signed_ns: int  # when it began to sign
    expires_ns: int  # when it is dropped


class Keyring(Struct, frozen=True, array_like=True):
    """The stored keys. New fields go last, with defaults."""

    signing: Key
    pending: Key | None = None
    retired: list[Retired] = []  # the latest first

    @property
    def is_full(self) -> bool:
        """Whether no further key may be retired."""
        return len(self.retired) >= RETIRED_MAX

    def signer(self, now_ns: int) -> Key:
        """Return the key that signs at a time."""
        return self.pending if self.pending is not None and self.pending.signs_ns <= now_ns else self.signing

    def at(self, now_ns: int, config: Config) -> Keyring:
        """Return the keys at a later time; `config` has been in effect since they were stored."""
        signer = self.signer(now_ns)
        pending = self.pending
        retired = self.retired
        if signer is pending:  # The pending key has taken over, so the stored signing key is retired.
            old = self.signing.used_until(signer.signs_ns, config)
            pending = None
            retired = [Retired(old.public, old.published_ns, old.signs_ns, old.needed_until_ns), *retired]
        return Keyring(signer, pending, [each for each in retired if each.expires_ns > now_ns])

    def next_key_ns(self, config: Config) -> int | None:
        """Return when the schedule publishes the next key, so that it signs one rotation period after the present one.

        None without a schedule, while a key is pending, and while no further key may be retired.
        """
        if not config.rotation_period_seconds or self.pending is not None or self.is_full:
            return None
        return self.signing.signs_ns + (config.rotation_period_seconds - config.publish_period_seconds) * NANOSECONDS

    def next_change_ns(self, config: Config) -> int | None:
        """Return when a key must next be added, retired or dropped; None for never."""
        change_ns = self.next_key_ns(config) if self.pending is None else self.pending.signs_ns
        times = [each.expires_ns for each in self.retired]
        if change_ns is not None:
            times.append(change_ns)
        return min(times, default=None)

    def describe(self) -> list[dict[str, Any]]:
        """Return the entries of `keys`, with the signing key first."""
        entries = []
        for state, key in (("signing", self.signing), ("pending", self.pending)):
            if key:
                entries.append(key.public.describe(state, key.published_ns, key.signs_ns))
        entries.extend(
            old.public.describe("retired", old.published_ns, old.signed_ns, old.expires_ns) for old in self.retired
        )
        return entries


def stored_keyring(storage: Storage) -> Keyring:
    """Return the keys of a configured mount, as they were stored."""
    keyring = storage.recall(KEYRING, Keyring)
    assert keyring is not None, "the first write of the settings creates a key"
    return keyring


def new_key(algorithm: str) -> Key:
    """Generate a key. It takes up to a second: use a thread."""
    private = new_private_key(algorithm)
    public = Public.of(private.public_key(), algorithm)
    return Key(public, pair_of(private, algorithm, public.key_id))

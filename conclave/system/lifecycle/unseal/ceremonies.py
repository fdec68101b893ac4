"""Ceremonies: operations that need a quorum of share holders, one share at a time: new shares, or a new root token.

The unseal key is split into *shares*, and any *threshold* of them, a *quorum*, gives the key again. With an automatic seal,
the shares are the recovery keys.

A ceremony is started, and gets a *nonce*, a random id that each holder must send with a share. It then collects shares up to
the threshold, and checks their key before anything is created. It exists in the memory of the leader; after a change of
leader it must be started again, as in Vault.

    Rekey          a new unseal key or recovery key in new shares, and a new root key (`root_key_rotation.py`)
    RootGeneration a root token, returned encrypted with the caller's one-time password or PGP key

The ceremonies are pure, with randomness as an argument: the caller stores the results. Source: Vault's pages "rekey"
and "generate root"; messages measured on a real server.
"""

import base64
import hashlib
from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct

from conclave.core.seal.shares import Progress, parse_share
from conclave.core.state.view import StateView
from conclave.core.tokens.store import SERVICE_PREFIX, TEXT_CHARACTERS, Tokens
from conclave.crypto.pgp.encryption import Encrypted
from conclave.crypto.primitives import Random, new_base62, new_uuid
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import ROOT
from conclave.storage.barrier import shamir
from conclave.storage.barrier.keyring import KEY_BYTES
from conclave.storage.barrier.seal import SealConfig
from conclave.storage.errors import InvalidSealConfig
from conclave.system.lifecycle.unseal.recovery_keys import NO_KEY

OTP_CHARACTERS: Final = len(SERVICE_PREFIX) + TEXT_CHARACTERS
"""A one-time password has the length of the token that it encrypts."""

NOT_STARTED: Final = "no rekey in progress"

VerifyKey = Callable[[bytes], None]
"""Checks the key from a quorum of shares; raises InvalidRequest if the key is wrong."""


class NewShares(Struct, frozen=True):
    """A new unseal key or recovery key, and its shares."""

    key: bytes
    config: SealConfig
    shares: list[bytes]
    encrypted: tuple[Encrypted, ...] = ()  # the shares, if their holders have PGP keys

    @property
    def shown(self) -> list[bytes]:
        """The shares as the client gets them."""
        return [each.message for each in self.encrypted] or self.shares


class NewToken(Struct, frozen=True):
    """A root token that does not exist yet, and the form in which the client gets it."""

    text: str
    encoded: str
    fingerprint: str = ""  # of the PGP key that encrypts it

    @staticmethod
    def for_pgp(text: str, encrypted: Encrypted) -> NewToken:
        """Describe a token that is encrypted with a PGP key."""
        return NewToken(text, base64.b64encode(encrypted.message).decode(), encrypted.fingerprint)


class Rekey:
    """One rekeying at a time. It ends when the new shares are in effect, or when it is cancelled.

    1. `start` sets the number of new shares, and their threshold.
    2. `give` takes the current shares. The one that reaches the threshold, the *last share*, creates the new ones.
    3. With `needs_verification`, `verify` then takes a quorum of the new shares, to prove that their holders have them.
    4. The caller puts the new shares into effect, and calls `finish`.

    Attributes:
        config: that of the new shares; None unless a rekeying is in progress.
        has_backup: whether the caller also stores the new shares, encrypted with the PGP keys of their holders.
        ends_batch_tokens: whether the caller also revokes all batch tokens.
        quorum: the `quorum_digest` of the entered shares, by which these can fetch the new shares again if the response is
            lost (`system/keys/routes/rekeying.py`). Empty before the last share, and with verification.
    """

    def __init__(self) -> None:
        self.nonce = ""
        self.config: SealConfig | None = None
        self.needs_verification = False
        self.has_backup = False
        self.ends_batch_tokens = False
        self.verification_nonce = ""
        self.quorum = ""
        self._prepared: NewShares | None = None
        self._progress = Progress()
        self._verification = Progress()
        self._unverified: NewShares | None = None
        # At most one item: the last share, and the new shares that wait to take effect. If the caller fails to store them,
        # that one share gets them again.
        self._created: dict[bytes, NewShares] = {}
        self._sender_id = ""  # the client that has entered the last share

    @property
    def is_started(self) -> bool:
        """Whether a rekeying is in progress."""
        return self.config is not None

    @property
    def progress(self) -> int:
        """The number of entered shares."""
        return self._progress.count

    @property
    def verification_progress(self) -> int:
        """The number of verified new shares."""
        return self._verification.count

    @property
    def unverified(self) -> NewShares | None:
        """New shares that wait for verification."""
        return self._unverified

    @property
    def fingerprints(self) -> list[str]:
        """The fingerprints of the PGP keys for the new shares."""
        return [] if self._prepared is None else [each.fingerprint for each in self._prepared.encrypted]

    def check(self, config: SealConfig) -> None:
        """Check that a rekeying to the numbers of shares in `config` can start.

        Raises:
            InvalidRequest: one is in progress, or the numbers are invalid.
        """
        if self.is_started:
            raise InvalidRequest("rekey already in progress")
        try:
            config.validate()
        except InvalidSealConfig as error:
            raise InvalidRequest(str(error)) from None

    def start(
        self,
        config: SealConfig,
        random: Random,
        *,
        needs_verification: bool = False,
        prepared: NewShares | None = None,
        has_backup: bool = False,
        ends_batch_tokens: bool = False,
    ) -> None:
        """Start a rekeying; errors as for `check`.

        Args:
            prepared: for holders with PGP keys: the new shares, which the caller has already created and encrypted. They
                are only returned once a quorum has entered its shares.
        """
        self.check(config)
        self.nonce = new_uuid(random)
        self.config = config
        self.needs_verification = needs_verification
        self._prepared = prepared
        self.has_backup = has_backup
        self.ends_batch_tokens = ends_batch_tokens

    def cancel(self) -> None:
        """Discard everything."""
        self.__init__()  # type: ignore[misc]  # This resets every attribute.

    def give(
        self, text: str, nonce: str, threshold: int, verify_key: VerifyKey, random: Random, *, client_id: str
    ) -> NewShares | None:
        """Enter one of the current shares; return the new ones once the threshold is reached, else None.

        Without verification, the caller puts them into effect and then calls `finish`. If that fails, entering the last share
        again is enough for another attempt. Somebody else may know that one share, so the attempt must come from the same
        `client_id`. An empty id never counts as the same.

        Raises:
            InvalidRequest: none is in progress, the nonce is wrong, or the shares are wrong (then all are discarded).
        """
        if self.config is None:
            raise InvalidRequest(NOT_STARTED)
        share = parse_share(text)
        if nonce != self.nonce:
            raise InvalidRequest(f'incorrect nonce supplied; nonce for this rekey operation is "{self.nonce}"')
        if self._unverified is not None:
            raise InvalidRequest("rekey operation already finished; verification must be performed")
        is_same_sender = bool(client_id) and client_id == self._sender_id
        repeats_last_share = share in self._created and not self._progress.count  # No new quorum is being collected.
        if is_same_sender and repeats_last_share:
            return self._created[share]
        entered = (*self._progress.shares, share)  # At the threshold, `add` returns the key, and discards the shares.
        key = self._progress.add(share, threshold=threshold)
        if key is None:
            return None
        verify_key(key)
        created = self.create(random)
        if not self.needs_verification:
            self.quorum = quorum_digest(entered)
            self._created = {share: created}
            self._sender_id = client_id
        return created

    def create(self, random: Random) -> NewShares:
        """Create the new shares, once the change is authorised."""
        assert self.config is not None, "only called after the start"
        created = self._prepared or new_shares(self.config, random)
        if self.needs_verification:
            self._unverified = created
            self.verification_nonce = new_uuid(random)
        return created

    def finish(self, nonce: str) -> None:
        """Record that the new shares of this rekeying are in effect."""
        if nonce == self.nonce:
            self.cancel()

    def verify(self, text: str, nonce: str, random: Random) -> NewShares | None:
        """Verify one of the new shares; return all of them once the threshold is reached, to be put into effect. See `give`.

        Raises:
            InvalidRequest: nothing waits for verification, the nonce is wrong, or the shares are wrong.
        """
        created = self._unverified
        if created is None:
            raise InvalidRequest("no rekey verification in progress")
        share = parse_share(text)
        if nonce != self.verification_nonce:
            raise InvalidRequest(
                f'incorrect nonce supplied; nonce for this verify operation is "{self.verification_nonce}"'
            )
        repeats_last_share = share in self._created and not self._verification.count
        if repeats_last_share:
            return created
        restored = self._verification.add(share, threshold=created.config.secret_threshold)
        if restored is None:
            return None
        if restored != created.key:
            self.restart_verification(random)
            raise InvalidRequest("rekey verification failed; incorrect shares supplied")
        self._created = {share: created}
        return created

    def restart_verification(self, random: Random) -> None:
        """Discard the progress of the verification."""
        self._verification = Progress()
        self._created = {}
        if self._unverified is not None:
            self.verification_nonce = new_uuid(random)


def quorum_digest(shares: Iterable[bytes]) -> str:
    """Return a hash of the shares that have authorised a rekeying, in any order."""
    return hashlib.sha256(b"conclave quorum v1\0" + b"".join(sorted(set(shares)))).hexdigest()


def new_shares(config: SealConfig, random: Random) -> NewShares:
    """Create a key and split it; an automatic seal may have no shares."""
    if not config.secret_shares:
        return NewShares(NO_KEY, config, [])
    key = random(KEY_BYTES)
    shares = shamir.split(key, total=config.secret_shares, threshold=config.secret_threshold, random=random)
    return NewShares(key, config, shares)


class RootGeneration:
    """One generation of a root token at a time."""

    def __init__(self) -> None:
        self.nonce = ""
        self._token: NewToken | None = None
        self._progress = Progress()

    @property
    def is_started(self) -> bool:
        return bool(self.nonce)

    @property
    def progress(self) -> int:
        """The number of entered shares."""
        return self._progress.count

    @property
    def fingerprint(self) -> str:
        """The fingerprint of the PGP key for the token; empty without one."""
        return "" if self._token is None else self._token.fingerprint

    def check(self) -> None:
        """Check that a generation can start.

        Raises:
            InvalidRequest: one is in progress.
        """
        if self.is_started:
            raise InvalidRequest("root generation already in progress for this namespace")

    def start(self, otp: str, random: Random) -> str:
        """Start, and return the generated one-time password; empty if the caller provided one.

        Raises:
            InvalidRequest: one is in progress, or the password has the wrong length.
        """
        self.check()
        if otp and (len(otp) != OTP_CHARACTERS or not otp.isascii()):
            raise InvalidRequest(f"OTP string is wrong length: {OTP_CHARACTERS} characters are needed")
        used = otp or new_base62(random, OTP_CHARACTERS)
        text = new_token_text(random)
        self.start_for(NewToken(text, encode_token(text, used)), random)
        return "" if otp else used

    def start_for(self, token: NewToken, random: Random) -> None:
        """Start the generation of this token; errors as for `check`."""
        self.check()
        self.nonce = new_uuid(random)
        self._token = token

    def cancel(self) -> None:
        """Discard everything."""
        self.__init__()  # type: ignore[misc]  # as in Rekey.cancel

    def give(self, text: str, nonce: str, threshold: int, verify_key: VerifyKey) -> NewToken | None:
        """Enter one share; return the token to create once the threshold is reached, which ends the ceremony, else None.

        Raises:
            InvalidRequest: none is in progress, the nonce is wrong, or the shares are wrong (then all are discarded).
        """
        if not self.is_started:
            raise InvalidRequest("no root generation in progress")
        share = parse_share(text)
        if nonce != self.nonce:
            raise InvalidRequest(
                f'incorrect nonce supplied; nonce for this root generation operation is "{self.nonce}"'
            )
        key = self._progress.add(share, threshold=threshold)
        if key is None:
            return None
        verify_key(key)
        token = self._token
        self.cancel()
        return token


def new_token_text(random: Random) -> str:
    """Return the text for a new root token."""
    return SERVICE_PREFIX + new_base62(random, TEXT_CHARACTERS)


def create_root_token(view: StateView, text: str) -> None:
    """Store a root token with this random text."""
    Tokens(view).create(policies=[ROOT], path="auth/token/root", display_name="root", text=text, is_indexed=True)


def encode_token(token: str, otp: str) -> str:
    """Encrypt a token with a one-time password: exclusive or, base64 without padding."""
    mixed = bytes(a ^ b for a, b in zip(token.encode(), otp.encode(), strict=True))
    return base64.b64encode(mixed, padded=False).decode()

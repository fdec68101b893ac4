"""Key shares: their text form, and their collection until the threshold is reached. Pure.

Shamir's scheme splits a key into *shares*. A certain number of them, the *threshold*, restores the key.
"""

import base64
import binascii
import re
import uuid
from typing import Final

from conclave.formats.text import one_word
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier import shamir
from conclave.storage.errors import InvalidShares

SHARE_BYTES_MIN: Final = 16
_LABEL: Final = re.compile(r"^[\"']?(?:unseal|recovery)?key(?:share)?\d{0,3}[\"']?:", re.IGNORECASE)
"""The label before a share in the output of `operator init`, without white space: "Unseal Key 1: "."""
_FOR_ADDRESSES: Final = str.maketrans("-_", "+/")
"""Converts the URL-safe alphabet of base64 to the standard one."""


def parse_share(text: str) -> bytes:
    """Decode a share in hex or base64, as people copy it.

    It may be the complete line of `operator init`, with quotes and a comma, and white space anywhere; base64 may use the
    URL-safe alphabet, and lack its padding.

    Raises:
        InvalidRequest: it has neither form, or is too short.
    """
    word = _LABEL.sub("", one_word(text)).strip("\"',")
    try:
        share = binascii.unhexlify(word)
    except binascii.Error, ValueError:
        # Four characters of base64 give three bytes. Missing padding is added only to a text that is long enough for a
        # share, so a short word without its padding is rejected as invalid, and not as a short key.
        is_long = len(word) * 3 // 4 >= SHARE_BYTES_MIN
        padding = "=" * (-len(word) % 4) if is_long else ""
        try:
            share = base64.b64decode(word.translate(_FOR_ADDRESSES) + padding, validate=True)
        except binascii.Error, ValueError:
            raise InvalidRequest("'key' must be a valid hex or base64 string") from None
    if len(share) < SHARE_BYTES_MIN:
        raise InvalidRequest(f"invalid key: key is shorter than minimum {SHARE_BYTES_MIN} bytes")
    return share


def encode_share(share: bytes) -> str:
    """Return a share in base64."""
    return base64.b64encode(share).decode()


class Progress:
    """The entered shares; a repeated share counts once.

    Attributes:
        nonce: a random id of this attempt, which the API shows; empty until the first share is entered.
    """

    def __init__(self) -> None:
        self.nonce = ""
        self._shares: list[bytes] = []

    @property
    def count(self) -> int:
        """The number of different shares."""
        return len(self._shares)

    @property
    def shares(self) -> tuple[bytes, ...]:
        return tuple(self._shares)

    def reset(self) -> None:
        """Discard all shares."""
        self.nonce = ""
        self._shares = []

    def add(self, share: bytes, *, threshold: int) -> bytes | None:
        """Add one share; return the unseal key once the threshold is reached (and discard the shares), else None.

        Raises:
            InvalidRequest: the shares do not belong together; all are discarded.
        """
        if share in self._shares:
            return None
        if not self._shares:
            self.nonce = str(uuid.uuid4())
        self._shares.append(share)
        if len(self._shares) < threshold:
            return None
        shares = self._shares
        self.reset()
        # With a threshold of one, the share is the key itself.
        if threshold == 1:
            return shares[0]
        try:
            return shamir.combine(shares)
        except InvalidShares as error:
            raise InvalidRequest(f"unable to retrieve stored keys: invalid key: {error}") from error

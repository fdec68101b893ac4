"""The text of an invitation: one word that a double click selects. Pure.

An invitation lets a new machine join a cluster. `operator invite` prints it, and `setup -join` reads it.

The word is "invite1", then in base32: a checksum, the secret, the CA's hash (zeros for none), the new machine's port, and the
compressed addresses: that machine's host, and the members' URLs. The checksum only finds mistakes in copying. What an
invitation permits is decided by the record that the cluster has stored for it.
"""

import base64
import hashlib
import re
import struct
import zlib
from typing import Final, NamedTuple

from conclave.client.errors import CommandError

SECRET_BYTES: Final = 16
_PREFIX: Final = "invite1"
_CHECKSUM_BYTES: Final = 4
_HEAD: Final = struct.Struct(f">{SECRET_BYTES}s32sH")  # the secret, the CA's hash and the port
_DAMAGED: Final = (
    f'The invitation is incomplete or altered. Copy the whole word that starts with "{_PREFIX}" '
    "from the output of `conclave operator invite`."
)


class Invitation(NamedTuple):
    """What a new machine needs to find a cluster, and to trust it.

    Attributes:
        host, port: of the new machine's API. Its cluster port is the next one.
        members: URLs of some members.
        fingerprint: of their CA; "" if it is one of the system's.
        secret: in hex.
    """

    host: str
    port: int
    members: tuple[str, ...]
    fingerprint: str
    secret: str

    def __repr__(self) -> str:
        return f"Invitation({self.host!r}, {self.port})"

    def text(self) -> str:
        """Return the word that `parse` reads. Unlike the `repr`, it contains the secret."""
        pin = bytes.fromhex(self.fingerprint.removeprefix("sha256:"))  # `_HEAD` pads an empty one with zeros.
        addresses = zlib.compress(" ".join((self.host, *self.members)).encode(), wbits=-zlib.MAX_WBITS)
        body = _HEAD.pack(bytes.fromhex(self.secret), pin, self.port) + addresses
        return _word(body)

    @staticmethod
    def parse(text: str) -> Invitation:
        """Read a pasted text, also with quotes, line breaks, or its address before it. Raises `CommandError`."""
        # A terminal may put `ESC[200~` and `ESC[201~` around pasted text. Their digits must not become part of the word.
        cleaned = re.sub(r"\x1b\[20[01]~|[^a-z0-9]", "", text.lower())
        _, _, digits = cleaned.rpartition(_PREFIX)
        try:
            body = base64.b32decode(digits, casefold=True, padded=False)[_CHECKSUM_BYTES:]
            if _word(body) != _PREFIX + digits:  # Encoding the body again verifies the checksum.
                raise CommandError(_DAMAGED)
            secret, pin, port = _HEAD.unpack_from(body)
            host, *members = zlib.decompress(body[_HEAD.size :], -zlib.MAX_WBITS).decode().split()
        except ValueError, struct.error, zlib.error:
            raise CommandError(_DAMAGED) from None
        if not members or not all(each.startswith("https://") for each in members):
            raise CommandError(_DAMAGED)
        return Invitation(host, port, tuple(members), f"sha256:{pin.hex()}" if any(pin) else "", secret.hex())


def port_proof(secret: str, public_key_pem: str, port: int) -> bytes:
    """Return what the invited machine sends on each connection to one of its ports.

    The cluster connects back to both ports, to check that a request comes from the invited machine (`setup/invitation.py`).
    The proof includes that machine's public key, so it is of no use for a request with another key.
    """
    return hashlib.sha256(f"conclave invitation {port} {secret} {public_key_pem}".encode()).digest()


def _word(body: bytes) -> str:
    checksum = hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]
    return _PREFIX + base64.b32encode(checksum + body, padded=False).decode().lower()

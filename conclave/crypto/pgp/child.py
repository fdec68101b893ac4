"""The child process of `encryption.py`, which encrypts texts for OpenPGP keys.

The keys come from clients, and can take any amount of work, so they are read in a process with limits. It gets pairs of a
public key and a text on stdin, and writes a result for each pair to stdout, both in msgpack.

A result is the key's fingerprint with the encrypted message, or else the reason why the key ("it") is rejected. The library's
own error messages are not passed on: they contain backtraces.
"""

import os
import resource
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec
import pysequoia
from pysequoia.packet import Packet, PacketPile, SignatureType, Tag

MEMORY_BYTES_MAX: Final = 48 << 20
"""Limit of this process's data, including about 10 MB of the interpreter."""

CORRUPT: Final = "it is corrupt, or has an unknown format"
NO_ENCRYPTION_KEY: Final = (
    "it has no valid key for encryption; supported are Curve25519, NIST P-256, P-384 and P-521, and RSA with at least "
    "2048 bits"
)


def main() -> None:
    """Serve one request."""
    pairs = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=list[tuple[bytes, bytes]])
    policy = pysequoia.Policy.from_sequoia_config_file(Path(__file__).with_name("policy.toml"))
    os.environ["RUST_BACKTRACE"] = os.environ["RUST_LIB_BACKTRACE"] = "0"
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if sys.platform == "linux":  # macOS rejects a limit below the mapped size, which is gigabytes.
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    sys.stdout.buffer.write(msgspec.msgpack.encode([_result(key, text, policy) for key, text in pairs]))


def _result(key: bytes, text: bytes, policy: pysequoia.Policy) -> tuple[str, bytes] | str:
    reason = CORRUPT  # what an exception means at this stage
    try:
        certificate, *others = pysequoia.Cert.split_bytes(key, policy)
        if others:
            return "it contains several keys; export exactly one"
        if certificate.is_revoked:
            return "it has been revoked"
        reason = NO_ENCRYPTION_KEY
        message = pysequoia.encrypt(text, [certificate], armor=False)
        return "it has expired" if _has_expired(certificate, message) else (certificate.fingerprint, message)
    except BaseException:  # noqa: BLE001  # the edge of the library, whose panics are no `Exception`
        return reason


def _has_expired(certificate: pysequoia.Cert, message: bytes) -> bool:
    """Tell whether the key has expired, or every subkey for which the message is encrypted.

    The library also encrypts for expired keys, so this needs a check of its own.
    """
    now = datetime.now(UTC)
    if certificate.expiration is not None and certificate.expiration <= now:
        return True
    # The message has a PKESK packet (public-key encrypted session key) for each key that can decrypt it, with that key's id.
    recipients = [packet.body for packet in PacketPile.from_bytes(message) if packet.tag == Tag.PKESK]
    for subkey, binding in _subkeys(certificate):
        created = subkey.key_created
        period = binding.key_validity_period
        if created and period and created + period <= now:
            key_id = bytes.fromhex(subkey.key_id or "")
            recipients = [body for body in recipients if key_id not in body]
    return not recipients


def _subkeys(certificate: pysequoia.Cert) -> list[tuple[Packet, Packet]]:
    """Return each subkey with its newest binding signature, which the library writes first."""
    found = []
    subkey = None
    for packet in PacketPile.from_bytes(bytes(certificate)):
        if packet.tag == Tag.PublicSubkey:
            subkey = packet
        elif subkey is not None and packet.signature_type == SignatureType.SubkeyBinding:
            found.append((subkey, packet))
            subkey = None
    return found


if __name__ == "__main__":
    main()

"""Encrypts strings, each with its own public key, in a child process.

A key is a client's input, and can require any number of signature checks. The library holds the interpreter's lock during
these, so a thread would not protect the event loop. A process can be limited in time and memory.
"""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from conclave.crypto.pgp.keys import PgpError, binary_key

SECONDS_MAX: Final = 8
"""Time limit for all keys together: less than a standby waits for the leader. An RSA key takes about 10 ms."""
KEY_CHARACTERS_MAX: Final = 256 << 10
"""Limit of one key as text, because it is decoded in this process. Only signatures of others make a key that long."""
TOO_COMPLEX: Final = "it takes too much time or memory; export the key with `--export-options export-minimal`"

_CHILD: Final = Path(__file__).with_name("child.py")


class Encrypted(Struct, array_like=True, frozen=True):
    """A binary OpenPGP message, and the fingerprint of its recipient's primary key in lower case."""

    fingerprint: str
    message: bytes


def encrypt(keys: Sequence[str], plaintexts: Sequence[str]) -> list[Encrypted]:
    """Encrypt each plaintext with the key at the same position. This blocks: call it in a thread.

    Raises:
        PgpError: a key cannot be used; if there are several, the message has its position.
        OSError: the process cannot be run.
    """
    pairs = []
    for number, (key, text) in enumerate(zip(keys, plaintexts, strict=True), 1):
        if len(key) > KEY_CHARACTERS_MAX:
            raise _at(number, len(keys), TOO_COMPLEX)
        try:
            pairs.append((binary_key(key.encode(errors="replace")), text.encode()))
        except PgpError as error:
            raise _at(number, len(keys), str(error)) from None
    results = _run(msgspec.msgpack.encode(pairs))
    for number, result in enumerate(results, 1):
        if isinstance(result, str):
            raise _at(number, len(keys), result)
    return [result for result in results if isinstance(result, Encrypted)]


def _run(request: bytes) -> list[Encrypted | str]:
    """Run `child.py`, and return for each key its message, or the reason why the key was rejected."""
    command = [sys.executable, "-P", str(_CHILD)]  # -P keeps the script's directory out of the search path for modules.
    try:
        done = subprocess.run(command, input=request, capture_output=True, timeout=SECONDS_MAX, check=False)  # noqa: S603  (our own program)
    except subprocess.TimeoutExpired:
        raise PgpError(TOO_COMPLEX) from None
    if done.returncode < 0:  # A signal has ended it: the library aborts when it reaches the limit of memory.
        raise PgpError(TOO_COMPLEX)
    if done.returncode:
        raise OSError(f"the process for PGP ended with exit code {done.returncode}; is pysequoia installed?")
    return msgspec.msgpack.decode(done.stdout, type=list[Encrypted | str])


def _at(number: int, count: int, reason: str) -> PgpError:
    return PgpError(f"key {number}: {reason}" if count > 1 else reason)

"""`Barrier.encrypt_record` and `decrypt_record` beside bare AES-GCM, for records of several sizes.

Bare encryption is the least that a correct program does: it draws a nonce and calls `AESGCM.encrypt`. The cipher alone,
with a fixed nonce, is measured too. Bare decryption gets the nonce and the ciphertext as they are.
"""

import os
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from bench.observing.rounds import Ratio
from bench.suite.layers import LOCATION
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import KEY_BYTES, NONCE_BYTES, Keyring

SIZES: Final = {"100 B": 100, "1 KiB": 1 << 10, "4 KiB": 4 << 10, "16 KiB": 16 << 10, "64 KiB": 64 << 10}
ROUNDS: Final = 200
CALLS: Final = 256
"""Of each side in a round."""


class Comparison(NamedTuple):
    """One operation on one size; the barrier is judged against each baseline."""

    bare: Ratio
    cipher_alone: Ratio | None = None


class Calls:
    """The operations on one record."""

    def __init__(self, size_bytes: int) -> None:
        cipher, barrier = AESGCM(os.urandom(KEY_BYTES)), Barrier(Keyring.generate(0))
        nonce, plaintext = os.urandom(NONCE_BYTES), os.urandom(size_bytes)
        ciphertext, record = cipher.encrypt(nonce, plaintext, LOCATION), barrier.encrypt_record(LOCATION, plaintext)
        self.encrypt_with_fixed_nonce = lambda: cipher.encrypt(nonce, plaintext, LOCATION)
        self.encrypt_bare = lambda: cipher.encrypt(os.urandom(NONCE_BYTES), plaintext, LOCATION)
        self.encrypt_record = lambda: barrier.encrypt_record(LOCATION, plaintext)
        self.decrypt_bare = lambda: cipher.decrypt(nonce, ciphertext, LOCATION)
        self.decrypt_record = lambda: barrier.decrypt_record(LOCATION, record)


def measure(rounds: int = ROUNDS) -> Iterator[Comparison]:
    """Compare encryption and decryption for each size."""
    for label, size_bytes in SIZES.items():
        calls = Calls(size_bytes)
        fixed, bare, ours = _in_turns(rounds, calls.encrypt_with_fixed_nonce, calls.encrypt_bare, calls.encrypt_record)
        name = f"encrypt {label}"
        yield Comparison(Ratio(name, bare, ours), Ratio(name, fixed, ours))
        bare, ours = _in_turns(rounds, calls.decrypt_bare, calls.decrypt_record)
        yield Comparison(Ratio(f"decrypt {label}", bare, ours))


def _in_turns(rounds: int, *sides: Callable[[], object]) -> Sequence[list[float]]:
    """Return each side's CPU time for one call in each round, in microseconds. The order alternates."""
    times: dict[Callable[[], object], list[float]] = {side: [] for side in sides}
    for number in range(rounds):
        for side in reversed(sides) if number % 2 else sides:
            began = time.thread_time()
            for _ in range(CALLS):
                side()
            times[side].append((time.thread_time() - began) / CALLS * 1e6)
    return list(times.values())

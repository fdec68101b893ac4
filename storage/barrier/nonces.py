"""Random nonces for records. They are drawn from the OS in blocks, because a system call costs as much as encrypting 1 KiB.

A nonce must never repeat under one key, so no copy of this process may use the rest of a block:

* A forked process discards it.
* A restored snapshot of a virtual machine cannot be noticed. So a block expires after a millisecond, and later nonces come
  from the kernel, which reseeds when the hypervisor tells it of the restore (Linux 5.18 and later, with a VM generation ID).
* Threads share the block; `list.pop` gives each nonce to only one of them.
"""

import os
from struct import Struct
from time import monotonic
from typing import Final

from conclave.storage.barrier.keyring import NONCE_BYTES

BLOCK_NONCES: Final = 64
BLOCK_SECONDS: Final = 0.001
_BLOCK: Final = Struct(f"{NONCE_BYTES}s" * BLOCK_NONCES)

_unused: list[bytes] = []
_expiry_seconds = 0.0
os.register_at_fork(after_in_child=_unused.clear)


def next_nonce() -> bytes:
    """Return 96 random bits."""
    global _expiry_seconds  # noqa: PLW0603  # one block for the process, so that a fork has one to discard
    now_seconds = monotonic()
    if now_seconds < _expiry_seconds:
        try:
            return _unused.pop()
        except IndexError:
            pass
    block: tuple[bytes, ...] = _BLOCK.unpack(os.urandom(_BLOCK.size))
    _unused[:] = block[1:]
    _expiry_seconds = now_seconds + BLOCK_SECONDS
    return block[0]

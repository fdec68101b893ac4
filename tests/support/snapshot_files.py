"""Reads a snapshot file into a state. The server restores through the log instead (`system/backup/snapshots.py`)."""

from typing import IO

from conclave.storage.snapshot.archive import Checking, DecryptSums
from conclave.storage.snapshot.stream import Manifest
from conclave.storage.state.store import StateInstaller


def restore_file(source: IO[bytes], installer: StateInstaller, *, decrypt_sums: DecryptSums | None = None) -> Manifest:
    """Check a snapshot file, and hand its records to an installer."""
    checking = Checking(source, decrypt_sums)
    installer.start(b"")
    for _, pairs in checking.records():
        installer.put(pairs, b"")
    _, manifest = checking.result()
    installer.complete(manifest.applied, b"")
    return manifest

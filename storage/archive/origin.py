"""Names the cluster that wrote a backup file, for messages: only that cluster's seal opens the state in the file.

The file is a snapshot, or a *bundle*: a snapshot followed by later log entries (`bundle.py`).
"""

import contextlib
from pathlib import Path
from typing import Final

from conclave.storage.archive.bundle import read_contents
from conclave.storage.errors import StorageError
from conclave.storage.snapshot.archive import Meta, read_meta

_UNKNOWN: Final = "the cluster that wrote the snapshot"


def origin_of(meta: Meta) -> str:
    """Describe the cluster by the members in a snapshot's metadata.

    The file is not authenticated yet. So if the members' names contain a control character, none of them is shown.
    """
    nodes = ", ".join(f"{each.node_id} ({each.address})" for each in meta.configuration.servers)
    return f"the cluster of {nodes}" if nodes and nodes.isprintable() else _UNKNOWN


def origin_of_file(file: Path) -> str:
    """Return `origin_of` for a snapshot or a bundle; a general phrase if the file cannot be read."""
    with contextlib.suppress(OSError, StorageError), file.open("rb") as source:
        read_contents(source)  # In a bundle, this seeks to the snapshot.
        return origin_of(read_meta(source))
    return _UNKNOWN

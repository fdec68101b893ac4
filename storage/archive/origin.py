"""Names the cluster that wrote a snapshot or a bundle, because only its seal opens that state."""

import contextlib
from pathlib import Path
from typing import Final

from conclave.storage.archive.bundle import read_contents
from conclave.storage.errors import StorageError
from conclave.storage.snapshot.archive import Meta, read_meta

_UNKNOWN: Final = "the cluster that wrote the snapshot"


def origin_of(meta: Meta) -> str:
    """Describe that cluster by its members. The file is not authenticated yet, so control characters are left out."""
    nodes = ", ".join(f"{each.node_id} ({each.address})" for each in meta.configuration.servers)
    return f"the cluster of {nodes}" if nodes and nodes.isprintable() else _UNKNOWN


def origin_of_file(file: Path) -> str:
    """Do the same from the start of a file. It never fails."""
    with contextlib.suppress(OSError, StorageError), file.open("rb") as source:
        read_contents(source)
        return origin_of(read_meta(source))
    return _UNKNOWN

"""The file that marks a data directory while the requests of the configuration's `initialize` blocks run.

With these blocks, a new node initialises a cluster, and then sets it up. If the node stops halfway, the cluster is
initialised, but lacks part of its setup. So every start checks for this file, and fails instead of serving such a cluster.
"""

from pathlib import Path
from typing import Final

from conclave.config.schema import ServerConfig
from conclave.formats.files import exists, sync_directory
from conclave.server.options import StartFailed
from conclave.system.lifecycle.node import Lifecycle

MARKER_FILE: Final = "initialize-incomplete"


def require_complete(config: ServerConfig, lifecycle: Lifecycle) -> None:
    """Check that no earlier initialisation has stopped halfway. Remove the marker of one that has changed nothing.

    Raises:
        StartFailed: one has.
    """
    marker = incomplete_marker(config)
    if marker is None or not exists(marker):
        return
    if lifecycle.founding.is_initialized:
        raise StartFailed(
            f"the initialize blocks have not run to their end; wipe {marker.parent} to start again, "
            f"or remove {marker} to use the data as it is"
        )
    mark(marker, is_incomplete=False)


def incomplete_marker(config: ServerConfig) -> Path | None:
    """Return the file that exists while the requests run; None without a data directory."""
    directory = config.storage.data_directory
    return None if directory is None else directory / MARKER_FILE


def mark(marker: Path | None, *, is_incomplete: bool) -> None:
    """Create or remove the file, durably."""
    if marker is None:
        return
    if is_incomplete:
        marker.touch(0o600)
    else:
        marker.unlink()
    sync_directory(marker.parent)

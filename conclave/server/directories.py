"""The disposable directory for the cache of a node on an external store.

Each start creates a new directory, which the process locks, and removes when it ends. A killed node cannot remove its
directory, but its lock ends. So a start also removes the *leftovers*: the directories that have `CACHE_MARKER` and no lock.
"""

import contextlib
import logging
import os
import stat
import tempfile
import weakref
from pathlib import Path
from typing import Final
lazy import shutil

from conclave.formats.files import exists
from conclave.server.options import StartFailed
from conclave.storage.environment import lock_directory, make_directory
from conclave.storage.errors import InUse

log = logging.getLogger(__name__)

CACHE_PREFIX: Final = "conclave-cache-"
CACHE_MARKER: Final = "CACHEDIR.TAG"
"""Written after the lock is taken, so an unlocked directory with this file is a leftover. Backup programs also know it."""
_MARKER_TEXT: Final = "Signature: 8a477f597d28d172789f06886806bc55\n# A Conclave node's copy of its store.\n"


class CacheDirectory:
    """A new directory with mode 0700, locked while this process lives. It replaces the leftovers of killed nodes.

    Raises:
        StartFailed: it cannot be created.
    """

    def __init__(self, cache_path: str) -> None:
        try:
            parent = cache_parent(cache_path)
            make_directory(parent)
            _remove_leftovers(parent)
            with contextlib.ExitStack() as stack:
                self.path = Path(tempfile.mkdtemp(prefix=CACHE_PREFIX, dir=parent)).resolve()
                stack.callback(shutil.rmtree, self.path, ignore_errors=True)
                stack.callback(os.close, lock_directory(self.path))
                (self.path / CACHE_MARKER).write_text(_MARKER_TEXT)
                # The finalizer takes over the cleanups. It also runs without `close`, as after a start that has failed.
                self._remove = weakref.finalize(self, stack.pop_all().close)
        except (OSError, InUse) as error:
            raise StartFailed(
                f"the cache cannot be created: {error}; set cache_path to a writable directory"
            ) from error

    def close(self) -> None:
        """Remove it."""
        self._remove()


def cache_parent(cache_path: str) -> Path:
    """Return the directory in which nodes create their caches.

    Raises:
        OSError: none is configured, and there is no writable one for temporary files.
    """
    return Path(cache_path or tempfile.gettempdir())


def _remove_leftovers(parent: Path) -> None:
    for path in parent.glob(f"{CACHE_PREFIX}*"):
        with contextlib.suppress(OSError, InUse):  # Its node runs, or another node is removing it.
            found = path.lstat()
            if stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and exists(path / CACHE_MARKER):
                os.close(lock_directory(path))  # This only tests the lock: it raises `InUse` if a node holds it.
                shutil.rmtree(path)
                log.info("removed the cache of a node that was killed", extra={"directory": str(path)})

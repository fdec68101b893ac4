"""The server's entry point: runs before the rest of the server is imported.

These imports can take more than a second on a busy machine. By then, this module has announced the process, and holds the
signals that would otherwise kill it.
"""

import gc
import os

import conclave
from conclave.server.options import Options
from conclave.server.process import Signals, open_streams, raise_open_files_limit, show


def main(options: Options) -> int:
    """Run a node until a signal stops it; return the exit code of its process."""
    signals = Signals()
    open_streams()
    raise_open_files_limit()
    show(f"==> Conclave v{conclave.__version__} is starting as process {os.getpid()}")
    gc.disable()  # Imports create many objects and little garbage.
    from conclave.server.main import serve  # noqa: PLC0415  (it imports every package; see above)

    gc.freeze()
    gc.enable()
    return serve(options, signals)

"""The server's entry point: runs before the rest of the server is imported.

Importing the rest can take more than a second on a busy machine. So `main` first prints that the process is starting, and
catches the signals, such as SIGHUP, that would kill it meanwhile. `Signals` keeps them until the server can handle them.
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

    gc.freeze()  # Later collections skip the objects that exist now.
    gc.enable()
    return serve(options, signals)

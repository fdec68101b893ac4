"""A development server in a process of its own, for clients that need an address."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

START_SECONDS_MAX: Final = 60
PREFIXES: Final = ("VAULT_", "BAO_", "CONCLAVE_")
"""The server does not inherit environment variables with these prefixes, because they could lead to a real server or seal."""
_PROGRAM: Final = """
import os, runpy, threading
threading.Thread(target=lambda: (os.read(0, 1), os._exit(0)), daemon=True).start()
runpy.run_module("conclave", run_name="__main__")
"""
"""Runs the command `conclave`, with a thread that exits as soon as stdin is closed. Stdin is a pipe from the test's process,
so the server also ends if pytest is killed."""


class RunningServer(NamedTuple):
    """The address and the root token of a server."""

    address: str
    token: str


@contextlib.contextmanager
def running_server(home: Path) -> Iterator[RunningServer]:
    """Yield an unsealed server on a free port of loopback. `home` is an empty directory for its files."""
    details = home / "server.json"
    log = home / "server.log"
    flags = ["-dev", "-dev-no-store-token", f"-dev-cluster-json={details}"]
    variables = {name: value for name, value in os.environ.items() if not name.startswith(PREFIXES)}
    with (
        _free_port() as port,
        log.open("wb") as output,
        subprocess.Popen(  # noqa: S603  (this package)
            [sys.executable, "-c", _PROGRAM, "server", *flags, f"-dev-listen-address=127.0.0.1:{port}"],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            cwd=home,
            env=variables | {"HOME": str(home)},
        ) as process,
    ):
        try:
            yield _started(process, details, log)
        finally:
            process.kill()


@contextlib.contextmanager
def _free_port() -> Iterator[int]:
    """Yield a free port.

    A socket stays bound to it, so that parallel tests do not get the same port. With SO_REUSEADDR, Linux still lets the
    server listen there. On other systems, the socket is closed first.
    """
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        port = reservation.getsockname()[1]
        if sys.platform != "linux":
            reservation.close()
        yield port


def _started(process: subprocess.Popen[bytes], details: Path, log: Path) -> RunningServer:
    deadline = time.monotonic() + START_SECONDS_MAX
    while process.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(FileNotFoundError, ValueError):  # The file is still missing or incomplete.
            found = json.loads(details.read_bytes())
            return RunningServer(found["nodes"][0]["api_address"], found["root_token"])
        time.sleep(0.01)  # Only the file shows that the server is ready.
    raise RuntimeError(f"the Conclave server did not start:\n{log.read_text('utf-8', 'replace')}")

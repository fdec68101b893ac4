"""Commands and HTTP requests for a server in another process, and waiting for their effects."""

import http.client
import json
import os
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

WAIT_SECONDS_MAX = 60.0
"""Vault takes about ten seconds to make a voter of a joined node, and as long to replace a leader."""
POLL_SECONDS = 0.01
POLL_SECONDS_MAX = 0.05


def conclave(*arguments: str) -> list[str]:
    """Return the command that runs ours, with every warning an error."""
    return [sys.executable, "-W", "error", "-m", "conclave", *arguments]


def wait_until(
    condition: Callable[[], Any], what: str, seconds_max: float = WAIT_SECONDS_MAX, poll_seconds: float | None = None
) -> Any:
    """Poll until a condition holds, and return what it gave.

    By default, the pauses grow with the wait, because each poll of a node costs both processes CPU time.
    """
    began = time.monotonic()
    while True:
        value = condition()
        if value:
            return value
        waited = time.monotonic() - began
        assert waited < seconds_max, f"{seconds_max} s passed before {what}"
        pause_seconds = poll_seconds
        if pause_seconds is None:
            pause_seconds = min(POLL_SECONDS + waited / 10, POLL_SECONDS_MAX)
        time.sleep(pause_seconds)  # The condition is in another process, so there is nothing else to wait on.


def environment(home: Path, **more: str) -> dict[str, str]:
    """Return an environment for a client that a developer's own settings do not reach."""
    return {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(home), "NO_COLOR": "1", **more}


class HttpResponse(NamedTuple):
    """Header names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        """Return the body as plain values; None if it is no JSON."""
        try:
            return json.loads(self.body)
        except ValueError:
            return None


def exchange(
    connection: http.client.HTTPConnection, method: str, path: str, body: Any = None, token: str = "", /, **headers: str
) -> HttpResponse:
    """Send one request, and close the connection. A relative path is below /v1/; a body is bytes, or is sent as JSON.

    Raises:
        OSError: there is no complete response.
    """
    content = body if body is None or isinstance(body, bytes) else json.dumps(body)
    headers |= {"X-Vault-Token": token} if token else {}
    try:
        connection.request(method, path if path.startswith("/") else f"/v1/{path}", content, headers)
        response = connection.getresponse()
        return HttpResponse(
            response.status, {name.lower(): text for name, text in response.getheaders()}, response.read()
        )
    except http.client.HTTPException as error:
        raise OSError(f"incomplete response: {error}") from error
    finally:
        connection.close()


def ask(
    connection: http.client.HTTPConnection, method: str, path: str, body: Any = None, token: str = ""
) -> tuple[int, Any]:
    """Return the status and the JSON of an `exchange`; status 0 means that there is no response."""
    try:
        status, _, content = exchange(connection, method, path, body, token)
    except OSError:
        return 0, None
    return status, json.loads(content) if content else None

"""Moving a mount: start it, then wait until the server has finished."""

import time
from collections.abc import Callable
from typing import Final

from conclave.cli.command import Call, doing
from conclave.cli.output import show_warnings
from conclave.client.errors import EXIT_OK, ServerError

POLL_SECONDS: Final = 0.5
"""Interval for checking whether the move is complete."""


def move_mount(call: Call, kind: str, source: str, target: str, *, pause: Callable[[float], None] = time.sleep) -> int:
    """Move the mount at `source`; `kind` is "secrets engine" or "auth method".

    Raises:
        ServerError: the server rejected the request, or the move failed.
    """
    with doing(f"Error moving {kind} {source}/ to {target}/"):
        response = call.client.fetch("POST", "sys/remount", {"from": source, "to": target})
        migration = str((response.get("data") or response).get("migration_id") or "")
        if not migration:
            raise ServerError("the server returned no migration ID")
    show_warnings(call, (response.get("warnings") or [])[1:])  # The first only announces the move.
    about = f"{kind} {source}/ to {target}/, with migration ID {migration}"
    call.out(f"Started moving {about}")
    is_waiting = False
    while True:
        with doing(f"Error checking the move of {kind} {source}/"):
            state = call.client.fetch("GET", f"sys/remount/status/{migration}")
        status = ((state.get("data") or state).get("migration_info") or {}).get("status")
        if status == "success":
            call.out(f"Success! Finished moving {about}")
            return EXIT_OK
        if status == "failure":
            raise ServerError(f"Failure! Error encountered moving {about}")
        if status != "in-progress":
            raise ServerError(f"The server has no status for the move of {about}")
        if not is_waiting:
            call.out(f"Waiting for terminal status in migration of {about}")
        is_waiting = True
        pause(POLL_SECONDS)

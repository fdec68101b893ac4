"""`operator rotate -all`: asks, starts the rotation, and follows it. The server does the work, also without this command.

A full rotation replaces all keys of the cluster, and encrypts all records again. It also replaces the *authority*, the CA
that signs the certificates of the members.

The command polls the status of the latest rotation, whose fields are described in `system/keys/progress.py`. The field `term`
identifies a rotation: it is its first key term, or 0 if there has been none. So a higher term shows that a new rotation has
started, even if the response to the start was lost. A lower term shows that an older state has been restored.
"""

import time
from typing import Any, Final

from conclave.cli.command import Call, doing
from conclave.cli.output import show_document, show_warnings
from conclave.cli.table import wrapped
from conclave.client.errors import EXIT_OK, Missing, NoResponse, OutputOnly, Rejected, ServerError, UsageError

PATH: Final = "sys/rotate/all"
POLICY: Final = f'path "{PATH}" {{\n  capabilities = ["read", "update", "sudo"]\n}}'
POLL_SECONDS: Final = 1.0
STARTS_MAX: Final = 3
"""Attempts to start a rotation: enough for a failover. A lasting fault, such as an unreachable key service, is reported."""
STALLED_POLLS: Final = 120
"""After this many polls without progress, the command warns, or fails if the rotation waits for members.

The server stops waiting much sooner for members that the quorum does not need. So if it still waits, it needs these members,
and an operator must bring them back.
"""

UNSUPPORTED: Final = "-all needs a version of Conclave that has sys/rotate/all, and the root namespace"
CONTINUES: Final = f"The rotation continues on the server; `conclave read {PATH}` shows whether it is done"
OUTDATED: Final = (
    "the root key, the key shares or the secondaries have changed since this rotation began; if that was because of a "
    "leak, run this command again"
)
MANUAL_STEPS: Final = (
    "The key shares, also those of namespaces: `conclave operator rekey`. Then run this command again.",
    "The credentials of the buckets that hold archives.",
    "The secrets themselves: stored values, passwords, and the keys and credentials of engines and auth methods.",
    "The tokens and secret ids that an old backup has in wrapped responses: revoke them.",
)


def rotate_all(call: Call) -> int:
    """Start a rotation or resume waiting for one, and return when it is done."""
    if call.format in ("raw", "pretty"):
        raise UsageError(f"This command does not support the -format={call.format} option.")
    # -output-policy and -output-curl-string print instead of sending. Both branches raise `OutputOnly`.
    if call.client.settings.show == "policy":
        raise OutputOnly(POLICY)
    if call.client.settings.show:
        call.client.request("POST", PATH)
    with doing("Nothing is changed. Error reading the rotation's status"):
        try:
            status = _read(call)
        except Missing as error:
            raise ServerError(UNSUPPORTED) from error
    if status["resumable"]:
        call.warn(f"Waiting for the rotation that began at {status['start_time']}.")
        call.warn(
            "It does not cover a later leak, or a node that you shut out later: run this command again for those."
        )
        term_min = status["term"]
    else:
        _confirm(call, status)
        with doing("Error starting the rotation"):
            _start(call, status["term"])
        term_min = status["term"] + 1
    try:
        _report(call, _wait(call, term_min))
    except KeyboardInterrupt:
        call.warn(f"\n{CONTINUES}.")
        raise
    return EXIT_OK


def _confirm(call: Call, status: dict[str, Any]) -> None:
    lines = ["This replaces all keys of the cluster, and encrypts all records again. It cannot be cancelled."]
    if status["term"] and not status["done"]:
        if status["outdated"]:
            why = "came before a change of key shares or secondaries"
        else:
            why = f"has left: {_left(status)}"
        lines.append(f"It starts a new rotation. The one of {status['start_time']} {why}.")
    lines += [line for effect in status["effects"] for line in wrapped(f"* {effect}", "  ").splitlines()]
    call.confirm(lines)


def _start(call: Call, last_term: int) -> None:
    # A blind retry could start a second rotation. So the client's own retries are off, and after a failure the status
    # tells whether the rotation has started.
    for attempt in range(1, STARTS_MAX + 1):
        try:
            call.client.replaced(wrap_ttl="", retries_max=0).request("POST", PATH)
        except ServerError as error:
            if not _is_temporary(error):
                raise
            time.sleep(POLL_SECONDS)  # for an election
            if _read_patiently(call)["term"] > last_term:  # Only the response was lost.
                return
            if attempt == STARTS_MAX:
                raise
        else:
            return


def _wait(call: Call, term_min: int) -> dict[str, Any]:
    """Show the progress until the rotation is done, and return its last status."""
    shown = ""
    polls = 0  # since the last progress
    while True:
        with doing(f"{CONTINUES}. If your token has ended, log in again.\nError reading its status"):
            status = _read_patiently(call)
        if status["term"] < term_min:
            raise ServerError(
                "The server does not know this rotation; its state may be restored. Run the command again"
            )
        if status["done"]:
            return status
        polls += 1
        if (left := _left(status)) != shown:
            shown = left
            polls = 0
            call.warn(f"In progress: {left}")
        elif polls == STALLED_POLLS:
            show_warnings(call, status["warnings"])
            if status["awaited_members"]:
                raise ServerError(f"The old authority is still trusted, because members are missing.\n{CONTINUES}.")
            call.warn("Still waiting. If this lasts, look at `conclave status` and at the active node's log.")
        time.sleep(POLL_SECONDS)  # No event reports the progress.


def _left(status: dict[str, Any]) -> str:
    """Describe the work that the rotation has left."""
    parts = [f"records ({status['records_percent']}% done)"] if status["records_percent"] < 100 else []
    if not status["authority_done"]:
        names = ", ".join(status["awaited_members"])
        parts.append(f"authority (waits for {names})" if names else "authority")
    if status["pending_namespaces"]:
        parts.append(f"namespaces ({status['pending_namespaces']} left)")
    return ", ".join([*parts, *(f"archive {name}" for name in status["pending_archives"])])


def _report(call: Call, status: dict[str, Any]) -> None:
    warnings = [*status["warnings"], *([OUTDATED] if status["outdated"] else [])]
    result = {name: status[name] for name in ("done", "term", "start_time")}
    if not show_document(call, result | {"manual_steps": list(MANUAL_STEPS), "warnings": warnings}):
        call.out("Success! Replaced the cluster's keys, and encrypted all records again.\n")
        call.out("Only you can change the following. Do so if they may have leaked:")
        call.out("\n".join(wrapped(f"* {step}", "  ") for step in MANUAL_STEPS))
        call.out("\nTake a new snapshot: a cluster that is rebuilt from an older one has the old keys.")
        show_warnings(call, warnings)


def _read_patiently(call: Call) -> dict[str, Any]:
    """Read the status, however long the server is away: after a restart, it may wait for the holders of key shares."""
    shown = ""
    while True:
        try:
            return _read(call)
        except (NoResponse, Rejected) as error:
            if not _is_temporary(error):
                raise
            reason = error.reason if isinstance(error, NoResponse) else (error.cause or f"status {error.status}")
        if reason != shown:
            shown = reason
            call.warn(f"Waiting for the server: {reason}")
        time.sleep(POLL_SECONDS)  # for a restart or an unsealing


def _read(call: Call) -> dict[str, Any]:
    data = call.client.without_approvals().replaced(wrap_ttl="").fetch("GET", PATH).get("data")
    if not isinstance(data, dict) or "done" not in data:
        raise ServerError(UNSUPPORTED)
    return data


def _is_temporary(error: ServerError) -> bool:
    if isinstance(error, Rejected):
        return error.status in (412, 429) or error.status >= 500
    return isinstance(error, NoResponse)

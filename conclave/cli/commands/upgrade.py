"""The commands for the trial period of an upgrade: `operator upgrade status, hold, finish`.

Once all members run a new release, the cluster can still return to the old one for a while: the *trial*. Then the upgrade
*finishes* by itself, unless an operator *holds* it. `system/lifecycle/upgrade.py` has the rules, and builds the status.
"""

from typing import Any, Final

from conclave.cli.command import DR_TOKEN, FORMAT, YES, Call, command, doing
from conclave.cli.output import show_document, show_rows, show_warnings
from conclave.client.errors import EXIT_OK, ServerError
from conclave.formats.documents.json_text import cell

_FINAL: Final = "The old release cannot come back afterwards, except with an earlier backup, which loses later writes."


@command("operator upgrade status [options]", DR_TOKEN, FORMAT)
def status(call: Call) -> int:
    """Show whether an upgrade can still be rolled back, and until when."""
    with doing("Error reading the state of the upgrade"):
        found = _send(call, "GET", "sys/upgrade")
    if show_document(call, found):  # It has printed JSON or YAML.
        return EXIT_OK
    rows = [["State", found["state"]], ["Cluster Version", cell(found["cluster_version"])]]
    if found["held"]:
        rows.append(["Held", "until `conclave operator upgrade finish`"])
    if found["state"] == "trial":
        rows.append(["Finishes", found["finish_time"] or "with the primary"])  # A secondary reports no time.
    # `waiting_for` has the members that keep the upgrade from finishing, each with the reason.
    rows += [["Waiting For", f"{name}, which {reason}"] for name, reason in found["waiting_for"].items()]
    rows += [["Refused", f"{name}, which runs an older version; upgrade it"] for name in found["refused"]]
    return show_rows(call, rows)


@command("operator upgrade hold [options]", DR_TOKEN)
def hold(call: Call) -> int:
    """Keep a rollback to the old release possible, until `operator upgrade finish`."""
    with doing("Error holding the upgrade"):
        _send(call, "POST", "sys/upgrade/hold")
    call.out("Success! The upgrade is held until `conclave operator upgrade finish`.")
    return EXIT_OK


@command("operator upgrade finish [options]", DR_TOKEN, YES)
def finish(call: Call) -> int:
    """Make an upgrade final: all new features become available, and it cannot be rolled back."""
    with doing("Error finishing the upgrade"):
        if not call.flags.boolean("yes"):
            _confirm_finish(call)
        _send(call, "POST", "sys/upgrade/finish")
    call.out("Success! The upgrade is finished.")
    return EXIT_OK


def _confirm_finish(call: Call) -> None:
    """Ask the operator, unless the upgrade is finished already. If it cannot finish yet, fail without asking."""
    found = _send(call, "GET", "sys/upgrade")
    if found["state"] == "finished":
        return
    if found["waiting_for"]:
        raise ServerError("; ".join(f"{name} {reason}" for name, reason in found["waiting_for"].items()))
    call.confirm([_FINAL])


def _send(call: Call, method: str, path: str) -> dict[str, Any]:
    response = call.client.request(method, path).json()
    show_warnings(call, response.get("warnings"))
    return response.get("data") or {}

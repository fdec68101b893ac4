"""Prints what a policy's new document would change, and what its deletion leaves behind.

The server works out both. A *dry run* sends the new document without storing it, and shows who would gain or lose which
capabilities. With -since, it also shows the past requests that the document would affect. After a deletion, the policy's
*holders* remain: the roles, tokens and other objects that still name it.
"""

from contextlib import suppress
from typing import Any, Final

from conclave.cli.answers import Rows, ask, remarks, rows_table, show_answer
from conclave.cli.command import Call, doing
from conclave.cli.hints.probes import TIMEOUT_SECONDS, Probe
from conclave.cli.output import show_warnings
from conclave.client.changes import by_change
from conclave.client.errors import CommandError, Rejected
from conclave.formats.text import printable

HOLDERS_SHOWN_MAX: Final = 20
_CHANGE_CSV_COLUMNS: Final = ("name", "kind", "login", "path", "gains", "loses", "except")
_CHANGE_TABLE_COLUMNS: Final = ("path", "gains", "loses", "except", "who")
_REQUEST_COLUMNS: Final = ("who", "operation", "path", "count", "time", "result")


def show_dry_run(call: Call, name: str, rules: str) -> None:
    """Print a dry run. CSV has the changes, or with -since the requests."""
    with doing("Error trying policy"):
        fields = {"name": name, "policy": rules, "since": call.flags.text("since")}
        answer = ask(call, "PUT", "sys/policies/dry-run", fields)
    changes = answer.get("changes") or []
    denied = answer.get("denied_requests")  # None without -since
    columns, rows = (_CHANGE_CSV_COLUMNS, changes) if denied is None else (_REQUEST_COLUMNS, denied)
    if show_answer(call, answer, columns, rows):  # It prints every format except a table.
        return
    parts = [] if answer.get("exists") else [f'There is no policy "{name}" yet.']
    parts.append("\n".join(map(printable, answer.get("difference", "").expandtabs().splitlines())))
    parts.append(_changes_table(changes) if changes else "Found nobody who gains or loses anything.")
    if denied:
        parts += ["These requests would be affected:", rows_table(_REQUEST_COLUMNS, denied)]
    elif denied is not None:
        parts.append("Found no request that would be denied.")
    parts.append(printable(" ".join(answer.get("checked") or ())))
    call.out("\n\n".join([*filter(None, parts), "This was a dry run: nothing was written."]))


def _changes_table(changes: Rows) -> str:
    rows = by_change(changes)  # One row for each change: "who" names its first holders, and "count" counts them all.
    for row in rows:
        if more := row["count"] - len(row["who"]):
            row["who"].append(f"and {more} more")
    return rows_table([column for column in _CHANGE_TABLE_COLUMNS if any(row[column] for row in rows)], rows)


def show_remains(call: Call, name: str, warnings: list[str]) -> None:
    """Print the server's warnings about a deleted policy, and its holders.

    Nothing is printed if the server confirms that there is no holder. If the holders cannot be read, a person still gets the
    warnings.
    """
    # A probe makes short requests that the user has not asked for. They must not spend the uses of a limited token.
    probe = Probe(call.client.settings)
    answer = dict[str, Any]()
    with suppress(CommandError):
        try:
            if probe.has_unlimited_uses:
                # The server must stop its search when the probe stops waiting. Otherwise, a script that deletes many
                # policies would pile up searches.
                fields = {"name": name, "timeout_seconds": int(TIMEOUT_SECONDS)}
                answer = probe.client.fetch("PUT", "sys/access/policy", fields).get("data") or {}
        except Rejected as error:
            if error.cause.endswith("nothing names it"):  # The policy is gone, and has no holder.
                return
    holders = answer.get("holders") or []
    affects_logins = any(each["kind"] not in ("token", "token role") for each in holders)
    if not call.wants_advice and not affects_logins:
        return  # A script expects Vault's output, so it gets more only if a login loses the policy.
    if holders:
        lines = remarks(answer)
        lines += [
            printable(answer["summary"]),
            "",
            rows_table(("name", "kind", "sources"), holders[:HOLDERS_SHOWN_MAX]),
        ]
        if len(holders) > HOLDERS_SHOWN_MAX:
            lines.append(f"For the others, run: conclave read sys/access/policy name={name}")
        call.warn("\n".join(lines) + "\n")
    show_warnings(call, warnings)

"""Ends a person's access. It needs `sys/access/revoke`, which Vault and OpenBao do not have.

The command calls that path twice: as a dry run, whose result the user confirms, and then for real. Each answer has the
`actions` that block and revoke. The second answer also has the `remaining` secrets, which the person may still know.
"""

from typing import Any, Final

from conclave.cli.answers import LIST_FORMAT, ask, remarks, rows_table, show_answer
from conclave.cli.command import YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import EXIT_OK, CommandError, ServerError
from conclave.formats.text import printable

_ACTION_COLUMNS: Final = ("kind", "name", "detail", "status")
_REMAINING_COLUMNS: Final = ("kind", "path", "detail", "command")
_NOTHING: Final = "Nothing else was found in what was checked."
_OWN: Final = "WARNING! This locks you out: it is about your own login, and ends the token that you are using."


@command(
    "access revoke [options] NAME",
    LIST_FORMAT,
    YES,
    Flag("dry-run", "Only show what would be blocked and revoked.", Kind.BOOLEAN),
    Flag("allow-self", "Go on even if you lock yourself out.", Kind.BOOLEAN),
    Flag(
        "replaced",
        "Leave out what you have replaced at this path, which may end in *. Repeatable.",
        Kind.STRINGS,
    ),
    arguments=(1, 1),
    own_formats=("csv",),
    has_trailing_flags=True,
)
def revoke(call: Call) -> int:
    """Block a person, and end their tokens, leases and requests for approval.

    It shows what it will do, and asks. Then it lists secrets and credentials that the person may still know, each with a
    command that rotates or revokes it. Run `access revoke` again to see the remaining items. A kv secret stays listed
    until you name it in -replaced. The exit code is 2 if a change was refused or has failed.

    $ conclave access revoke alice
    $ conclave access revoke -yes -format=csv ldap/alice > remaining.csv
    """
    answer = _ask(call, dry_run=True)
    allows_self = call.flags.boolean("allow-self")
    if answer["is_self"]:
        call.warn(_OWN)
    if call.flags.boolean("dry-run"):
        is_shown = show_answer(call, answer, _ACTION_COLUMNS, answer["actions"])  # False if the format is a table
        if not is_shown:
            call.out(_actions(answer))
        return EXIT_OK
    if answer["is_self"] and not allows_self:
        raise CommandError("Nothing is changed. To lock yourself out, add -allow-self.")
    if answer["actions"]:
        call.confirm([*remarks(answer), *_actions(answer).splitlines()])
    answer = _ask(call, allow_self=allows_self)
    is_shown = show_answer(call, answer, _REMAINING_COLUMNS, answer["remaining"])
    if not is_shown:
        call.out(_actions(answer) + "\n")
        call.out(_remaining(answer))
        call.out("\n".join(["", *map(printable, answer.get("checked", ()))]))
    if any(each["status"] != "done" for each in answer["actions"]):
        raise ServerError("Not everything was revoked.")
    return EXIT_OK


def _ask(call: Call, **fields: object) -> dict[str, Any]:
    fields["replaced"] = call.flags.strings("replaced")
    with doing("Error revoking access"):
        return ask(call, "POST", "sys/access/revoke", {"name": call.argument(0), **fields})


def _actions(answer: dict[str, Any]) -> str:
    if not answer["actions"]:
        return "Already blocked; found nothing to revoke."
    return rows_table(_ACTION_COLUMNS, answer["actions"])


def _remaining(answer: dict[str, Any]) -> str:
    if answer["remaining"]:
        return f"They may still hold:\n\n{rows_table(_REMAINING_COLUMNS, answer['remaining'])}"
    # `incomplete` includes the `caveats`, which are limits of every such answer. The rest are gaps of this one, such as
    # records that the token may not read.
    gaps = set(answer["incomplete"]).difference(answer.get("caveats", ()))
    return "Nothing else was found, but this answer is incomplete." if gaps else _NOTHING

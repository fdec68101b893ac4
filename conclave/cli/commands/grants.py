"""The commands for grants, and for the members of groups. They need `sys/access`, which Vault and OpenBao do not have.

A *grant* gives somebody one level of access at one path, beside their policies. Every command that changes something goes
through `_change`, which can first show the effect in a dry run, and ask for a confirmation.
"""

from collections.abc import Callable
from typing import Any, Final

from conclave.cli.answers import LIST_FORMAT, ask, remarks, rows_table, show_answer
from conclave.cli.command import FORMAT, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import record, show_document
from conclave.client.errors import EXIT_OK, UsageError
from conclave.formats.durations import NANOSECONDS
from conclave.formats.text import printable

_GRANT_COLUMNS: Final = ("path", "name", "kind", "login", "level", "approval", "expire_time", "granted_by", "remark")
_CHANGE_COLUMNS: Final = ("who", "path", "gains", "loses", "except")
_ASKING: Final = (YES, Flag("dry-run", "Only show what would change.", Kind.BOOLEAN), FORMAT)
_GROUP: Final = Flag("group", "A group, instead of NAME.", needs_value=True)
_PROVIDER: Final = Flag(
    "provider", "The path of an auth method, such as oidc. NAME is then a group at its provider.", needs_value=True
)


@command(
    "access grant [options] NAME LEVEL PATH",
    _GROUP,
    Flag("approval", "The group that must approve each use. Its members get the right to approve.", needs_value=True),
    Flag("ttl", "End the grant, and its leases and certificates, after this time.", Kind.DURATION, needs_value=True),
    Flag("replace", "End NAME's other grants at PATH, as to lower a level.", Kind.BOOLEAN),
    *_ASKING,
    arguments=(2, 3),
    has_trailing_flags=True,
)
def grant(call: Call) -> int:
    """Give a person, an application or a group access to a secret, a folder, a role or a key.

    NAME is as for `access show`. LEVEL is read, write or manage for a secret, or for a folder with a last slash. It is use
    for a role or a key. Writes destroy the versions beyond max_versions; in kv version 1, the old values. The command
    shows who gains what, and asks. A grant only adds: a policy's denial, approval or condition still holds.

    $ conclave access grant alice write secret/shop/
    $ conclave access grant -group=payments read secret/shop/prod/ -approval=leads
    $ conclave access grant shop use database/roles/orders
    """
    fields = _subject(call, count_after_name=2) | {"level": call.arguments[-2]}
    if approval := call.flags.text("approval"):
        fields["approval"] = approval
    if call.flags.is_given("ttl"):
        fields["ttl"] = call.flags.integer("ttl") // NANOSECONDS
    if call.flags.boolean("replace"):
        fields["replace"] = True
    return _change(call, "grant", fields)


@command("access remove [options] NAME PATH", _GROUP, *_ASKING, arguments=(1, 2), has_trailing_flags=True)
def remove(call: Call) -> int:
    """Remove somebody's grants at a path, and tell what else still gives access there. It revokes no lease.

    $ conclave access remove alice secret/shop/
    $ conclave access remove -group=payments secret/shop/prod/
    """
    return _change(call, "remove", _subject(call, count_after_name=1))


@command("access grants [options] [PATH]", LIST_FORMAT, arguments=(0, 1), own_formats=("csv",), has_trailing_flags=True)
def list_grants(call: Call) -> int:
    """List all grants, or those at, above and below a path. `access who` also covers other policies.

    $ conclave access grants secret/shop/
    """
    with doing("Error listing grants"):
        answer = ask(call, "GET", "sys/access/grants", {"path": call.argument(0)})
    rows = answer["grants"]
    if not show_answer(call, answer, (*_GRANT_COLUMNS, "policy"), rows):
        call.out(
            _table(_GRANT_COLUMNS, rows) or "No grants were found. `conclave access who` also covers other policies."
        )
    return EXIT_OK


@command(
    "group add-member [options] GROUP NAME",
    _PROVIDER,
    Flag("create", "Create the group if it does not exist.", Kind.BOOLEAN),
    *_ASKING,
    arguments=(2, 2),
    has_trailing_flags=True,
)
def add_member(call: Call) -> int:
    """Add a person, an application or a provider's group to a group.

    It asks only if the member would lose a right, or get around a denial or an approval, or if it cannot check that.

    $ conclave group add-member payments alice
    $ conclave group add-member -create -provider=oidc payments team-payments
    """
    fields = _member(call) | {"create": call.flags.boolean("create")}
    return _change(call, "add-member", fields, asks=_has_notes_or_gaps)


def _has_notes_or_gaps(answer: dict[str, Any]) -> bool:
    # "caveats" names the limits that every such answer has. "incomplete" has those sentences, and one more for each gap:
    # something that the server could not check.
    has_gaps = answer["incomplete"] != answer["caveats"]
    return bool(answer["notes"] or has_gaps)


@command("group remove-member [options] GROUP NAME", _PROVIDER, *_ASKING, arguments=(2, 2), has_trailing_flags=True)
def remove_member(call: Call) -> int:
    """Remove a person, an application or a provider's group from a group.

    It asks only if the member would gain a right by that.

    $ conclave group remove-member payments alice
    """
    return _change(call, "remove-member", _member(call), asks=_has_gains)


def _has_gains(answer: dict[str, Any]) -> bool:
    return any(row["gains"] for row in answer["changes"])


def _subject(call: Call, *, count_after_name: int) -> dict[str, Any]:
    """Return the request's fields for PATH, and for NAME or the flag -group, which replaces that argument."""
    group = call.flags.text("group")
    expected = count_after_name if group else count_after_name + 1
    if len(call.arguments) != expected:
        following = "LEVEL and PATH" if count_after_name > 1 else "PATH"
        raise UsageError(f"Expected NAME or -group, and then {following}.")
    return {"path": call.arguments[-1], **({"group": group} if group else {"name": call.argument(0)})}


def _member(call: Call) -> dict[str, Any]:
    return {"group": call.argument(0), "name": call.argument(1), "provider": call.flags.text("provider")}


def _change(call: Call, verb: str, fields: dict[str, Any], asks: Callable[[dict[str, Any]], bool] = bool) -> int:
    """Make a change. Without -yes, a dry run comes first.

    `asks` gets the response of the dry run, and tells whether the user must confirm. With the default, the user always must.
    """
    is_dry = call.flags.boolean("dry-run")
    is_shown = False
    call.format  # noqa: B018  # An unknown format must fail before the change.
    with doing("Error changing access"):
        if not (is_dry or call.flags.boolean(YES.name)):
            answer = ask(call, "POST", f"sys/access/{verb}", fields | {"dry_run": True})
            if answer["changed"] and asks(answer):
                is_shown = True
                call.confirm([*_details(answer), answer["summary"].replace("Dry run: ", "Result: ", 1)])
        answer = ask(call, "POST", f"sys/access/{verb}", fields | {"dry_run": is_dry})
    if not show_document(call, record(**answer)):
        start = "Success! " if answer["changed"] and not is_dry else ""
        details = [] if is_shown else _details(answer)
        call.out("\n".join([*details, start + printable(answer["summary"])]))
    return EXIT_OK


def _details(answer: dict[str, Any]) -> list[str]:
    rows = answer["changes"]
    for row in rows:
        if more := row["count"] - len(row["who"]):  # The server may name only some of those whom it counts.
            row["who"].append(f"and {more} more")
    lines = _table(_CHANGE_COLUMNS, rows).splitlines()
    if rows:
        lines.append("")
    return [*lines, *remarks(answer), *map(printable, answer["notes"])]


def _table(columns: tuple[str, ...], rows: list[dict[str, Any]]) -> str:
    """Return a table without its empty columns."""
    if not rows:
        return ""
    filled = [name for name in columns if any(row[name] for row in rows)]
    return rows_table(filled, rows)

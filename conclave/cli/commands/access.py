"""`access who` and `access show`: who can make a request, and what one person holds.

Both print the response of a path below `sys/access`, which Vault and OpenBao do not have. A *holder* is somebody or something
that may make the request, such as a person, a role or a token. `show_answer` prints JSON, YAML and CSV. For a table it
returns False, and the command prints the table itself.
"""

from typing import Any, Final

from conclave.cli.answers import LIST_FORMAT, ask, rows_table, show_answer, show_table
from conclave.cli.command import Call, command, doing
from conclave.cli.flags import Flag
from conclave.client.errors import EXIT_OK
from conclave.formats.text import printable

ACCESSORS_SHOWN_MAX: Final = 2
_HOLDER_COLUMNS: Final = ("name", "kind", "login", "namespace", "access", "through", "accessors")
# `access show` prints a table with these columns for each section of its response. The first column names the row.
_SECTIONS: Final = {
    "logins": ("login", "type", "usable", "policies"),
    "groups": ("name", "type", "direct"),
    "grants": ("grant", "approval", "expire_time"),
    "policies": ("name", "sources", "remark"),
    "tokens": ("accessor", "relation", "namespace", "policies", "expire_time"),
    "leases": ("lease_id", "expire_time"),
}
# As CSV, all sections are one table.
_SHOW_CSV_COLUMNS: Final = (
    "section",
    "name",
    "type",
    "usable",
    "direct",
    "sources",
    "relation",
    "namespace",
    "policies",
    "expire_time",
    "remark",
    "approval",
)


@command(
    "access who [options] PATH",
    Flag("operation", "read (the default), create, update, patch, delete, list or scan."),
    LIST_FORMAT,
    arguments=(1, 1),
    own_formats=("csv",),
    has_trailing_flags=True,
)
def who(call: Call) -> int:
    """List who can read, change or delete an object, and through which grant, group, role and policy.

    This covers all routes to the object. The column "Request" names the route if one is not the given path.

    $ conclave access who secret/payments/api
    $ conclave access who -operation=update -format=csv secret/payments/api
    """
    fields = {"operation": call.flags.text("operation") or "read", "path": call.argument(0)}
    with doing("Error listing who has access"):
        answer = ask(call, "GET", "sys/access/who", fields)
    rows = [each | {"through": list(map(_through, each["through"]))} for each in answer["holders"]]
    if not show_answer(call, answer, (*_HOLDER_COLUMNS, "entity_id", "path", "request"), rows):
        for row in rows:
            accessors = row["accessors"]
            if len(accessors) > ACCESSORS_SHOWN_MAX:
                row["accessors"] = [accessors[0], f"{len(accessors) - 1} more"]
        asked = f"{answer.get('operation')} {answer.get('path')}"
        has_other_requests = any(each.get("request", asked) != asked for each in rows)
        columns = (*_HOLDER_COLUMNS, "request") if has_other_requests else _HOLDER_COLUMNS
        show_table(call, answer, _table(columns, rows) if rows else "", "No holders were found.")
    return EXIT_OK


def _through(way: dict[str, Any]) -> str:
    """Describe one way in which a holder gets access: a grant, or a policy with the places that assign it."""
    return way.get("grant") or f"{way['policy']} ({', '.join(way['sources'])})"


@command("access show [options] NAME", LIST_FORMAT, arguments=(1, 1), own_formats=("csv",), has_trailing_flags=True)
def show(call: Call) -> int:
    """Show the logins, groups, grants, policies, tokens and leases of a person or an application.

    NAME is a login or role name, possibly after its mount, or an entity's name or id.

    $ conclave access show alice
    $ conclave access show approle/shop
    """
    with doing("Error showing access"):
        answer = ask(call, "GET", "sys/access/show", {"name": call.argument(0)})
    rows = [
        each | {"section": section, "name": each[columns[0]]}
        for section, columns in _SECTIONS.items()
        for each in answer.get(section, ())
    ]
    if not show_answer(call, answer, _SHOW_CSV_COLUMNS, rows):
        entity = f" (entity {answer['entity_id']})" if answer["entity_id"] else ""
        state = " is disabled: every login and request is denied" if answer["disabled"] else ""
        call.out(printable(answer["name"] + entity + state))
        for section, columns in _SECTIONS.items():
            content = "\n" + _table(columns, answer[section]) if answer.get(section) else " none"
            call.out(f"\n{section.title()}:{content}")
    return EXIT_OK


def _table(columns: tuple[str, ...], rows: list[dict[str, Any]]) -> str:
    """Return a table without its empty columns. False and 0 count as values."""
    filled = [name for name in columns if any(row.get(name, "") not in ("", []) for row in rows)]
    return rows_table(filled, rows)

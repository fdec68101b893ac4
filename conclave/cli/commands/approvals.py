"""`approval list, read, approve, deny, withdraw`: the commands for requests that wait for other people's approval.

A policy makes a request wait with a *control group*. Each *factor* of that group needs a number of approvals from the members
of some identity groups. The *accessor* identifies the request. Once it has ended, the request is only in the *history*.

The commands also work with OpenBao and Vault Enterprise, as far as these have the routes and the fields.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from conclave.cli import table
from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document, show_rows
from conclave.client.approvals import ROUTES
from conclave.client.errors import EXIT_OK, Missing, Rejected, ServerError
from conclave.formats.documents.json_text import compact_json
from conclave.formats.text import clean_value, printable

_COLUMNS: Final = ("Accessor", "Status", "Requester", "Person", "Operation", "Path", "Expires", "Request reason")
_HISTORY_COLUMNS: Final = (
    "Accessor",
    "Status",
    "Person",
    "Operation",
    "Path",
    "Requested",
    "Approved by",
    "Denied by",
    "Request reason",
)
_OF_OPENBAO: Final = ("request", "authorize")
"""The routes that OpenBao and Vault Enterprise have, too. Only Conclave has the others."""
_NO_ROUTE: Final = ("unsupported path", "unsupported operation", "enterprise-only", "no handler for route")
"""The words with which the various servers report that they lack a route."""


@command(
    "approval list [options]",
    FORMAT,
    Flag("history", "List the requests that have run, were denied or withdrawn, or have expired.", Kind.BOOLEAN),
)
def list_requests(call: Call) -> int:
    """List the requests that you can approve, and your own, each with its ACCESSOR."""
    is_history = call.flags.boolean("history")
    with doing("Error listing requests"):
        try:
            found = _fetch(call, "history" if is_history else "requests")["data"]
            requests = [found["key_info"][accessor] for accessor in found["keys"]]
        except Missing as error:
            # A 404 without a message is how the API returns an empty list.
            if error.messages:
                raise
            requests = []
    if show_document(call, requests):
        return EXIT_OK
    if not requests:
        call.out("No ended requests." if is_history else "No open requests.")
        return EXIT_OK
    columns = _HISTORY_COLUMNS if is_history else _COLUMNS
    rows = [[facts[name] for name in columns] for facts in map(_facts, requests)]
    call.out(table.table(columns, rows))
    return EXIT_OK


@command("approval read [options] ACCESSOR", FORMAT, arguments=(1, 1))
def read(call: Call) -> int:
    """Show a request: its reason, the keys that it changes, its data, which may be secret, and the decisions."""
    with doing("Error reading the request"):
        found = _open_or_ended(call, {"accessor": clean_value(call.argument(0))})["data"]
    if found.get("is_outdated"):
        call.warn("The object or secret has changed since this request was sent, so it must be sent again.")
    if show_document(call, found):
        return EXIT_OK
    return show_rows(call, [[name, text] for name, text in _facts(found).items() if text])


@command("approval approve [options] ACCESSOR", Flag("comment", "Shown to the requester."), arguments=(1, 1))
def approve(call: Call) -> int:
    """Approve somebody else's request; `approval read` shows what it does."""
    response = _send(call, "authorize", "approving", comment=call.flags.text("comment"))
    for warning in response.get("warnings") or ():
        # A server without comments warns that it has ignored that field. Any other warning counts as a failure.
        if "unrecognized parameters" not in warning:
            raise ServerError(f"Error approving the request: {warning}")
        call.warn("This server stores no comments.")
    is_approved = response["data"]["approved"]
    call.out("Success! The request is approved." if is_approved else "The request needs further approvals.")
    return EXIT_OK


@command("approval deny [options] ACCESSOR", Flag("reason", "Shown to the requester."), arguments=(1, 1))
def deny(call: Call) -> int:
    """Deny a request for good, even an approved one that has not run yet."""
    _send(call, "deny", "denying", reason=call.flags.text("reason"))
    call.out("Success! The request is denied.")
    return EXIT_OK


@command("approval withdraw [options] ACCESSOR", arguments=(1, 1))
def withdraw(call: Call) -> int:
    """Withdraw one of your own requests."""
    _send(call, "withdraw", "withdrawing")
    call.out("Success! The request is withdrawn.")
    return EXIT_OK


def _send(call: Call, route: str, verb: str, **fields: str) -> dict[str, Any]:
    given = {name: text for name, text in fields.items() if text}
    body = {"accessor": clean_value(call.argument(0)), **given}
    with doing(f"Error {verb} the request"):
        return _fetch(call, route, body)


def _open_or_ended(call: Call, which: dict[str, str]) -> dict[str, Any]:
    # The route for open requests calls the accessor of an ended request invalid, so the history is tried next.
    try:
        return _fetch(call, "request", which)
    except Rejected as error:
        if "invalid accessor" in error.cause:
            with suppress(Rejected):  # Other servers have no history.
                return _fetch(call, "history", which)
        raise


def _fetch(call: Call, route: str, body: dict[str, str] | None = None) -> dict[str, Any]:
    """Send a body to a route, or else list it."""
    client = call.client.replaced(wrap_ttl="")
    path = ROUTES + route
    try:
        return client.fetch("PUT", path, body) if body else client.fetch("GET", path, params={"list": "true"})
    except Rejected as error:
        if any(words in error.cause for words in _NO_ROUTE):
            needed = (
                "Conclave, OpenBao with control groups, or Vault Enterprise"
                if route in _OF_OPENBAO
                else "a current version of Conclave"
            )
            # Only the message changes, so callers still see the error's type and cause.
            error.args = (f"{error}\nThis server does not support this command. It needs {needed}.",)
        raise


def _facts(found: dict[str, Any]) -> dict[str, str]:
    """Return the texts that describe a request, by their titles. A text is empty if the server lacks its field.

    All texts are made printable, because the requester's text must not control the approver's terminal.
    """
    changes = found.get("changes") or {}
    # If the server has not compared the values, a listed key may be written with the value that it already has.
    changed_title = "Changes" if changes.get("values_compared") else "Overwrites"
    status_of_openbao = "approved" if found["approved"] else "pending"
    entity_of_openbao = found.get("request_entity") or {}
    facts = {
        "Accessor": found.get("accessor"),
        "Status": found.get("status", status_of_openbao),
        "Requester": "you" if found.get("is_own") else found.get("requester"),
        "Entity": found.get("requester_entity") or entity_of_openbao.get("name"),
        "Person": found.get("requester_name") or found.get("requester_entity"),
        "Operation": found.get("request_operation"),
        "Path": found.get("namespace", "") + found["request_path"],
        "Request reason": found.get("reason"),
        "Adds": _names(changes.get("added")),
        changed_title: _names(changes.get("changed")),
        "Removes": _names(changes.get("removed")),
        "Query": _json(found.get("request_query")),
        "Data": _json(found.get("request_data")),
        "Ignored fields": _names(found.get("ignored_data")),
        "Ignored query": _names(found.get("ignored_query")),
        "Requested": _time(found.get("creation_time")),
        "Expires": "" if found.get("end_time") else _time(found.get("expire_time")),
        "Ended": _time(found.get("end_time")),
        **_decisions(found),
    }
    return {name: printable(text or "") for name, text in facts.items()}


def _decisions(found: dict[str, Any]) -> dict[str, str | None]:
    """Describe what the approvers of a request have decided so far."""
    denial = found.get("denial")
    approvals = found.get("authorizations") or ()
    comments = (f"{each['entity_name']}: {each['comment']}" for each in approvals if each.get("comment"))
    return {
        "Approvals": "; ".join(map(_progress, found.get("factors", ()))),
        "Approved by": ", ".join(each["entity_name"] for each in approvals),
        "Comments": "; ".join(comments),
        "Denied by": denial["entity_name"] if denial else None,
        "Reason": denial["reason"] if denial else None,
    }


def _progress(factor: dict[str, Any]) -> str:
    """Describe one factor of a control group, such as "1 of 2 from admins or security"."""
    groups = " or ".join(factor["group_names"])
    return f"{factor['approved']} of {factor['approvals']} from {groups}"


def _names(keys: Iterable[str] | None) -> str:
    """List keys. One that is not a plain word is quoted, so that it cannot pass for several keys."""
    if not keys:
        return ""
    return ", ".join(key if key.isidentifier() else compact_json(key) for key in keys)


def _json(value: Any) -> str:
    return compact_json(value) if value else ""


def _time(text: str | None) -> str:
    # "2027-03-01T14:30:00.123Z" becomes "2027-03-01T14:30:00Z".
    return f"{text[:19]}Z" if text else ""

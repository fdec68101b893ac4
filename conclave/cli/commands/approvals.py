"""Requests that need approvals: list, read, approve, deny, withdraw."""

from typing import Any, Final

from conclave.cli import table
from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.flags import Flag
from conclave.cli.output import show_document, show_rows
from conclave.client.approvals import ROUTES
from conclave.client.errors import EXIT_OK, Missing, ServerError
from conclave.formats.documents import compact_json
from conclave.formats.text import clean_value, printable

_COLUMNS: Final = ("Accessor", "Status", "Requester", "Entity", "Operation", "Path", "Expires")


@command("approval list [options]", FORMAT)
def list_requests(call: Call) -> int:
    """List the requests that you can approve, and your own."""
    with doing("Error listing requests"):
        try:
            found = call.client.replaced(wrap_ttl="").fetch("GET", ROUTES + "requests", params={"list": "true"})["data"]
            requests = [found["key_info"][accessor] for accessor in found["keys"]]
        except Missing as error:
            if error.messages:
                raise
            requests = []
    if not show_document(call, requests):
        rows = [[facts[name] for name in _COLUMNS] for facts in map(_facts, requests)]
        call.out(table.table(_COLUMNS, rows) if rows else "No open requests.")
    return EXIT_OK


@command("approval read [options] ACCESSOR", FORMAT, arguments=(1, 1))
def read(call: Call) -> int:
    """Show a request with its data, which may be secret, and its approvals."""
    found = _send(call, "request", "reading")["data"]
    if show_document(call, found):
        return EXIT_OK
    return show_rows(call, [[name, text] for name, text in _facts(found).items() if text])


@command("approval approve [options] ACCESSOR", arguments=(1, 1))
def approve(call: Call) -> int:
    """Approve somebody else's request; `approval read` shows what it does."""
    response = _send(call, "authorize", "approving")
    if response.get("warnings"):
        raise ServerError(f"Error approving the request: {'; '.join(response['warnings'])}")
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
    body = {"accessor": clean_value(call.argument(0)), **fields}
    with doing(f"Error {verb} the request"):
        return call.client.replaced(wrap_ttl="").fetch("PUT", ROUTES + route, body)


def _facts(found: dict[str, Any]) -> dict[str, str]:
    """Describe a request; OpenBao has fewer fields. The requester's text must not control the approver's terminal."""
    denial = found.get("denial")
    facts = {
        "Accessor": found.get("accessor"),
        "Status": found.get("status", "approved" if found["approved"] else "pending"),
        "Requester": "you" if found.get("is_own") else found.get("requester"),
        "Entity": found.get("requester_entity") or (found.get("request_entity") or {}).get("name"),
        "Operation": found["request_operation"],
        "Path": found.get("namespace", "") + found["request_path"],
        "Query": found.get("request_query") and compact_json(found["request_query"]),
        "Data": found.get("request_data") and compact_json(found["request_data"]),
        "Expires": found.get("expire_time") and found["expire_time"][:19] + "Z",
        "Approvals": "; ".join(
            f"{each['approved']} of {each['approvals']} from {' or '.join(each['group_names'])}"
            for each in found.get("factors", ())
        ),
        "Approved by": ", ".join(each["entity_name"] for each in found.get("authorizations") or ()),
        "Denied by": denial and denial["entity_name"],
        "Reason": denial and denial["reason"],
    }
    return {name: printable(text or "") for name, text in facts.items()}

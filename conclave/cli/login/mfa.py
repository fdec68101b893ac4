"""Logins that need a second factor: prompts for the codes at a terminal, or explains how to send them.

The response to such a login has a *requirement* instead of a token. It lists the server's *enforcements* that match the
login. Each needs the code of any one of its *methods*:

    {"mfa_request_id": "…", "mfa_constraints": {"ENFORCEMENT": {"any": [{"id": "…", "name": "METHOD"}, …]}}}

A request to `sys/mfa/validate` with that id and the codes returns the token.
"""

from collections.abc import Mapping
from typing import Any

from conclave.cli.command import Call, doing
from conclave.cli.output import show_document, show_field, show_rows
from conclave.client.errors import EXIT_OK, CommandError
from conclave.client.responses import Secret


def requirement_of(secret: Secret) -> Mapping[str, Any]:
    """Return the MFA requirement in a response; empty if it has none."""
    return (secret.auth or {}).get("mfa_requirement") or {}


def with_codes(call: Call, secret: Secret) -> Secret:
    """Finish a login with codes from the terminal. Without a requirement or a terminal, return the response unchanged."""
    requirement = requirement_of(secret)
    if not requirement or call.flags.boolean("non-interactive") or not call.stdin.isatty():
        return secret
    codes: dict[str, list[str]] = {}
    for methods in _choices(requirement).values():
        is_satisfied = any(method["id"] in codes for method in methods)  # by the code for an earlier enforcement
        if not is_satisfied:
            codes |= _prompt_for_code(call, methods)
    body = {"mfa_request_id": requirement["mfa_request_id"], "mfa_payload": codes}
    with doing("Error validating the second factor"):
        return call.client.replaced(token="", wrap_ttl="").write("sys/mfa/validate", body) or Secret()


def show_requirement(call: Call, secret: Secret) -> int:
    """Print an unfinished login, and the command that finishes it.

    Raises:
        CommandError: the flags ask for the token, or for another field that the requirement lacks.
    """
    requirement = requirement_of(secret)
    request_id = requirement["mfa_request_id"]
    if call.flags.text("field") or call.flags.boolean("token-only"):
        missing = "This login needs a second factor; send it with -mfa=METHOD:CODE"
        return show_field(call, requirement.get(call.flags.text("field")), missing=missing)
    if show_document(call, secret.document()):
        return EXIT_OK
    choices = _choices(requirement)
    first_method_ids = dict.fromkeys(methods[0]["id"] for methods in choices.values())  # without duplicates
    payload = ",".join(f"{method_id}:CODE" for method_id in first_method_ids)
    call.out("A second factor is required. Send it with:\n")
    call.out(f"    conclave write sys/mfa/validate mfa_request_id={request_id} mfa_payload={payload}\n")
    rows = [[f"mfa_constraint_{name}", " or ".join(map(_label, methods))] for name, methods in choices.items()]
    show_rows(call, [["mfa_request_id", request_id], *rows])
    return EXIT_OK


def _choices(requirement: Mapping[str, Any]) -> dict[str, list[dict[str, Any]]]:
    """Return the methods of each enforcement, by the enforcement's name."""
    return {name: each["any"] for name, each in (requirement.get("mfa_constraints") or {}).items()}


def _label(method: Mapping[str, Any]) -> str:
    return str(method.get("name") or method["id"])


def _prompt_for_code(call: Call, methods: list[dict[str, Any]]) -> dict[str, list[str]]:
    """Ask for the code of one of an enforcement's methods; return it as an entry of `mfa_payload`."""
    for method in methods:
        hint = "" if method is methods[-1] else "; leave empty for another method"
        code = call.prompt_hidden(f'One-time code for "{_label(method)}" (will be hidden{hint}): ')
        if code:
            return {method["id"]: [code]}
    raise CommandError("this login needs a one-time code")

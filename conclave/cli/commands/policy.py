"""The commands `policy write`, `read`, `list`, `delete`, `fmt`, `explain` and `test`.

`explain` and `test` both let the server judge a request, at `sys/policies/explain`. `system/access/routes/explanations.py`
builds that response.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import IO, Any

from conclave.cli.answers import LIST_FORMAT, show_answer
from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.commands.policy_effects import show_dry_run, show_remains
from conclave.cli.flags import Flag, Kind, setting
from conclave.cli.hints.absence import missing_policy, noting_absence, probed
from conclave.cli.output import change, show_document, show_warnings
from conclave.cli.reading import document, text
from conclave.client.errors import EXIT_LOCAL, EXIT_OK, CommandError, ServerError, UsageError
from conclave.client.spelling import did_you_mean
from conclave.formats.text import TextError, printable
lazy from conclave.cli.policy_layout import format_policy


@command(
    "policy write [options] NAME PATH",
    Flag("dry-run", "Write nothing. Show the difference, and who would gain and lose what.", Kind.BOOLEAN),
    Flag("since", "With -dry-run: also list the requests since then (7d, or RFC 3339) that would be denied."),
    LIST_FORMAT._replace(variable=""),  # Only a dry run reads VAULT_FORMAT.
    arguments=(2, 2),
    own_formats=("csv",),
    has_trailing_flags=True,
)
def write(call: Call) -> int:
    """Upload a policy from a file, or from stdin with "-".

    It warns of rules that cannot match. Scripts often pipe in a policy before they enable its mounts, so missing mounts are
    reported only for a file or on a terminal.

    $ conclave policy write app app.hcl
    $ conclave policy write -dry-run -since=7d app app.hcl
    """
    is_dry_run = call.flags.boolean("dry-run")
    if call.flags.is_given("since") and not is_dry_run:
        raise UsageError("-since needs -dry-run")
    given = call.argument(0).strip()
    name = given.lower()
    if name != given:
        call.warn(f'Policy name was converted from "{given}" to "{name}"')
    rules = _content(call, call.argument(1), text)
    if is_dry_run:
        call.flags = call.flags.with_defaults({"format": setting(call.environment, "FORMAT") or "table"})
        show_dry_run(call, name, rules)
        return EXIT_OK
    with doing("Error uploading policy"):
        change(call, "PUT", f"sys/policies/acl/{name}", {"policy": rules})
    show_warnings(call, _findings(call, name))
    call.out(f"Success! Uploaded policy: {name}")
    return EXIT_OK


def _findings(call: Call, name: str) -> list[str]:
    """Return the server's warnings about a policy; none if it cannot check policies, or the token may not read them."""
    is_script = call.argument(1) == "-" and not call.stderr.isatty()
    check = {"check": "paths" if is_script else "all"}  # "paths" does not report missing mounts.
    try:
        secret = call.client.without_approvals().read(f"sys/policies/acl/{name}", check)
    except ServerError:
        return []
    return list(secret.data.get("findings", [])) if secret is not None and isinstance(secret.data, dict) else []


def _content(call: Call, name: str, read: Callable[[str, IO[str]], str]) -> str:
    try:
        return read(name, call.stdin)
    except TextError as error:
        raise ServerError(f"Error opening policy file: {error}") from error


@command("policy read [options] NAME", FORMAT, arguments=(1, 1))
def read(call: Call) -> int:
    """Print a policy."""
    name = call.argument(0).strip().lower()
    with doing(f"Error reading policy named {name}"):
        secret = call.client.read(f"sys/policies/acl/{name}")
    data = secret.data if secret is not None and isinstance(secret.data, dict) else {}
    rules = str(data.get("policy") or data.get("rules") or "")
    if not rules:
        advice = probed(call, lambda probe: did_you_mean(name, probe.names("sys/policies/acl")))
        raise ServerError(f"No policy named: {name}{advice}")
    if not show_document(call, {"policy": rules}):
        call.out(rules.strip())
    return EXIT_OK


@command("policy list [options]", FORMAT)
def list_policies(call: Call) -> int:
    """List the names of all policies."""
    with doing("Error listing policies"):
        secret = call.client.list_names("sys/policies/acl")
        if secret is None or not isinstance(secret.data, dict):
            raise ServerError("data from server response is empty")
    data = secret.data
    names = sorted(map(str, data.get("keys") or data.get("policies") or []))
    if not show_document(call, names):
        call.out("\n".join(names))
    return EXIT_OK


@command("policy delete [options] NAME", arguments=(1, 1))
def delete(call: Call) -> int:
    """Delete a policy; tokens with this policy lose its permissions at once."""
    name = call.argument(0).strip().lower()
    with doing(f"Error deleting {name}"), noting_absence(call, partial(missing_policy, name)):
        warnings = call.client.request("DELETE", f"sys/policies/acl/{name}").json().get("warnings")
    if warnings:  # Only Conclave warns here, and only it can list the roles and tokens that still name the policy.
        show_remains(call, name, warnings)
    call.out(f"Success! Deleted policy: {name}")
    return EXIT_OK


@command("policy fmt PATH", arguments=(1, 1), is_http=False)
def fmt(call: Call) -> int:
    """Rewrite a policy file in the usual layout.

    $ conclave policy fmt app.hcl
    """
    file = Path(call.argument(0)).expanduser()
    rules = _content(call, call.argument(0), document)
    try:
        file.write_text(format_policy(rules), encoding="utf-8")
    except ValueError as error:
        raise CommandError(f"Error formatting policy: {error}") from error
    except OSError as error:
        raise CommandError(f"Error writing policy: {error.strerror}") from error
    call.out(f"Success! Formatted policy: {call.argument(0)}")
    return EXIT_OK


WHO = (
    Flag("policy", "A policy, possibly several times. By default, your token's policies are used.", Kind.STRINGS),
    Flag("name", "Explain the access of this person or application, named as for `access show`."),
    Flag("of-token", "Explain the access of this token."),
    Flag("accessor", "Explain the access of the token with this accessor."),
    Flag("entity-id", "Explain the access of this entity."),
)


@command("policy explain [options] OPERATION PATH", *WHO, FORMAT, arguments=(2, 2))
def explain(call: Call) -> int:
    """Show whether a request is allowed, which rule decides, and which rule would grant access.

    $ conclave policy explain -policy=app read secret/data/app/db
    $ conclave policy explain -name=alice read secret/app/db
    """
    request: dict[str, Any] = {"operation": call.argument(0), "path": call.argument(1)}
    flag_of_field = {"name": "name", "token": "of-token", "accessor": "accessor", "entity_id": "entity-id"}
    for field, flag in flag_of_field.items():
        if value := call.flags.text(flag):
            request[field] = value
    if policies := call.flags.strings("policy"):
        request["policies"] = policies
    with doing("Error explaining access"):
        found = _explained(call, request)
    if not show_answer(call, found):
        call.out(_explanation_text(found))
    return EXIT_OK


@command("policy test FILE", arguments=(1, 1))
def test(call: Call) -> int:
    """Check a policy against a table of expected results, before it is written.

    Each line of the file is `policy NAME` for a stored policy, `file PATH` for a local one, or an expected result:

        file app.hcl
        allow read   secret/data/app/db
        deny  delete secret/data/app/db
        approval read secret/data/prod/db

    $ conclave policy test app.test
    """
    test_text = _content(call, call.argument(0), text)
    # Each expected result is checked against the stored policies and the local files of all lines above it.
    policies: list[str] = []
    documents: list[str] = []
    failures = checks = unchecked = 0
    for number, line in enumerate(test_text.splitlines(), 1):
        words = line.partition("#")[0].split()
        match words:
            case []:
                continue
            case ["policy", name]:
                policies.append(name)
            case ["file", name]:
                documents.append(_content(call, str(Path(call.argument(0)).parent / name), text))
            case ["allow" | "approval" | "deny" as expected, operation, path]:
                checks += 1
                request = {"operation": operation, "path": path, "policies": policies, "document": "\n".join(documents)}
                with doing(f"Error checking line {number}"):
                    found = _explained(call, request)
                # These sentences name the rules with a template, which the server cannot fill without a client.
                skipped = found.get("incomplete") or ()
                if _is_untestable(found, expected, path):
                    failures += 1
                    heading = f"line {number}: cannot be tested: {operation} {path}"
                    call.out("\n  ".join([heading, *found["mistakes"]]))
                elif _result(found) != expected:
                    failures += 1
                    call.out(f"line {number}: expected {expected}: {operation} {path}\n  {found['reason']}")
                elif skipped:
                    unchecked += 1
                    call.out(f"line {number}: not checked: {expected} {operation} {path}")
                for sentence in skipped:
                    call.out(f"  {printable(sentence)}")
            case _:
                raise CommandError(
                    f'{call.argument(0)}:{number}: expected "allow", "deny", "approval", "policy" or "file"'
                )
    if not checks:
        raise CommandError(f'{call.argument(0)}: nothing was tested; no line starts with "allow" or "deny"')
    rest = f"; {unchecked} not checked" if unchecked else ""
    call.out(f"{checks - failures - unchecked} of {checks} results are as expected{rest}")
    return EXIT_OK if not failures else EXIT_LOCAL


def _is_untestable(found: dict[str, Any], expected: str, path: str) -> bool:
    """Tell whether the server has found mistakes in a line's request that make its result meaningless."""
    if not found.get("mistakes"):
        return False
    # A request with a mistake, such as a misspelt mount, is usually denied, so a "deny" line passes for the wrong reason.
    if expected == "deny":
        return True
    # Other lines still count, even before their mount exists. The exception is a kv-v2 path such as `secret/db`: the server
    # has judged `secret/data/db` instead, which is not the line's request.
    return not path.endswith(found["path"])


def _explained(call: Call, request: dict[str, Any]) -> dict[str, Any]:
    secret = call.client.write("sys/policies/explain", request)
    if secret is None or not isinstance(secret.data, dict):
        raise ServerError("data from server response is empty")
    for warning in secret.warnings or ():
        call.warn(f"Warning: {request['path']}: {warning}")
    return secret.data


def _result(found: dict[str, Any]) -> str:
    if found["allowed"]:
        return "allow"
    return "approval" if found.get("needs_approval") else "deny"


def _place_of(rule: dict[str, Any]) -> str:
    return f"the grant to {printable(rule['grant'])}" if rule.get("grant") else f"{rule['policy']}:{rule['line']}"


def _explanation_text(found: dict[str, Any]) -> str:
    verdict = {"allow": "allowed", "approval": "needs an approval", "deny": "denied"}[_result(found)]
    lines = [f"{verdict}: {printable(found['reason'])}"]
    for title, rules in (("Decides", found["deciding_rules"]), ("Has no effect", found["outranked_rules"])):
        lines += [f"{title}: {_place_of(each)}  {each['path']}  {each['capabilities']}" for each in rules]
    # This "grant" is the text of a proposed rule. The one in `_place_of` names who has got an `access grant`.
    if found["grant"]:
        lines += ["", "This rule would allow it, and nothing else:", "", found["grant"]]
    return "\n".join(lines)

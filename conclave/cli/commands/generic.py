"""Commands for any path, without knowledge of its engine: read, write, patch, delete, list, scan, unwrap, path-help.

Scripts compare the output with Vault's. So additional *advice*, such as the right name of a misspelt field, appears only if
`call.wants_advice`: at a terminal, or with CONCLAVE_ADVICE. `cli/hints/` works it out, with further requests.
"""

from functools import partial
from typing import Any, Final

from conclave.cli.command import ANY_NUMBER, FORMAT, OUTPUT_FLAGS, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.hints.absence import missing_entry, noting_absence, probed, unknown_policies
from conclave.cli.login.mfa import requirement_of, show_requirement, with_codes
from conclave.cli.output import show_document, show_names, show_secret, show_written
from conclave.cli.values import parse_data, parse_params
from conclave.client.errors import EXIT_OK, CommandError, Intercepted, Rejected, ServerError, UsageError
from conclave.client.responses import Secret, secret_of
lazy from conclave.cli.hints.advice import field_advice, mount_advice
lazy from conclave.client.approvals import released

_KEEP_TOKENS: Final = "`keep_tokens=true`"
"""Identifies the server's warning that a change, such as a new password, has revoked a user's earlier tokens."""
_FORCE: Final = Flag("force", "Write without data.", Kind.BOOLEAN, aliases=("f",))
_SNAPSHOT: Final = Flag(
    "snapshot-id", "Read from this snapshot of `operator raft snapshot load` instead of the live state."
)
_PAGE: Final = (
    _SNAPSHOT,
    Flag("after", "Only names after this one."),
    Flag("limit", "At most this many names.", Kind.INTEGER, -1),
    Flag("detailed", "Show details of each name, if the server returns them.", Kind.BOOLEAN),
)


@command("read [options] PATH [K=V...]", *OUTPUT_FLAGS, _SNAPSHOT, arguments=(1, ANY_NUMBER))
def read(call: Call) -> int:
    """Read data from a path.

    K=V pairs become the query of the request.

        $ conclave read secret/data/app
        $ conclave read secret/data/app version=2
    """
    path = call.path_argument()
    params = parse_params(call.arguments[1:], call.stdin, call.warn)
    params.update(_snapshot_query(call))
    with doing(f"Error reading {path}"):
        if call.format == "raw":
            call.out(call.client.request("GET", path, params=params, raw=True).body.decode(errors="replace"))
            return EXIT_OK
        try:
            secret = call.client.read(path, params)
        except Intercepted as error:
            if not (error.document and _may_be_plugin(call, path)):
                raise
            secret = secret_of(error.document)
    if secret is None:
        advice = mount_advice(call.client.settings, path) if call.wants_advice else ""
        raise ServerError(f"No value found at {path}{advice}")
    return show_secret(call, secret)


def _may_be_plugin(call: Call, path: str) -> bool:
    """Tell whether a response that looks like a proxy's may have come from a plugin of Vault.

    A plugin can respond with any JSON, so the client mistakes its response for that of a proxy, and raises `Intercepted`. A
    query for the path's mount tells them apart: a proxy intercepts that query, too, while the server describes the mount.
    """
    try:
        mount = call.client.replaced(wrap_ttl="").fetch("GET", f"sys/internal/ui/mounts/{path}").get("data") or {}
    except Rejected as error:
        # A status below 500 is the server's own, because `Intercepted` has at least 502. The server denies this query to a
        # client without a token, although the plugin's route may need none.
        return error.status < 500
    is_built_in = "+builtin" in mount.get("running_plugin_version", "")
    return not is_built_in and mount.get("type") not in ("kv", "generic", "cubbyhole", "system", "identity")


@command("write [options] PATH [K=V...]", *OUTPUT_FLAGS, _FORCE, arguments=(1, ANY_NUMBER))
def write(call: Call) -> int:
    """Write data to a path.

    Values are strings. "@file" and "-" (stdin) read a JSON object; "key=@file" and "key=-" read one value.

        $ conclave write transit/encrypt/orders plaintext=aGVsbG8=
        $ conclave write -f transit/keys/orders
    """
    path = call.path_argument()
    data = parse_data(call.arguments[1:], call.stdin, call.warn)
    if not data and not call.flags.boolean("force"):
        raise UsageError("Must supply data or use -force")
    with doing(f"Error writing data to {path}"):
        secret = _send_fields(call, "PUT", path, data or None)
    if secret is not None:
        # The write may be a login that needs a second factor. If `with_codes` cannot finish it, the requirement is shown.
        secret = with_codes(call, secret)
        if requirement_of(secret):
            return show_requirement(call, secret)
        if secret.warnings and not call.wants_advice:
            # A script that resets a password expects Vault's output, which has no warning about revoked tokens.
            secret = secret._replace(warnings=[each for each in secret.warnings if _KEEP_TOKENS not in each])
    return show_written(call, secret, f"Success! Data written to: {path}")


@command("patch [options] PATH [K=V...]", *OUTPUT_FLAGS, _FORCE, arguments=(1, ANY_NUMBER))
def patch(call: Call) -> int:
    """Change some fields of the data at a path.

    $ conclave patch identity/entity/name/alice disabled=true
    """
    path = call.path_argument()
    data = parse_data(call.arguments[1:], call.stdin, call.warn)
    if not data and not call.flags.boolean("force"):
        raise UsageError("Must supply data or use -force")
    with doing(f"Error patching data at {path}"):
        secret = _send_fields(call, "PATCH", path, data)
    return show_written(call, secret, f"Success! Data written to: {path}")


def _send_fields(call: Call, method: str, path: str, data: dict[str, Any] | None) -> Secret | None:
    """Send a user's fields. If the server rejects or ignores some, suggest the right names."""
    try:
        secret = call.client.write(path, data, method=method)
    except Rejected as error:
        if error.status == 400:
            error.args = (f"{error}{_advice_on_fields(call, path, data)}",)
        raise
    if _has_ignored_fields(secret):
        advice = _advice_on_fields(call, path, data)
        if advice:
            call.warn(advice.lstrip())
    is_login = secret is not None and bool(secret.auth)
    if data and path.startswith(("auth/", "identity/")) and not is_login:
        _warn_of_unknown_policies(call, data)
    return secret


def _advice_on_fields(call: Call, path: str, data: dict[str, Any] | None) -> str:
    if not data or not call.wants_advice:
        return ""
    return field_advice(call.client.settings, path, data)


def _has_ignored_fields(secret: Secret | None) -> bool:
    if secret is None or not secret.warnings:
        return False
    return any("unrecognized parameters" in each for each in secret.warnings)


def _warn_of_unknown_policies(call: Call, data: dict[str, Any]) -> None:
    given = data.get("token_policies") or data.get("policies")
    if not given:
        return
    names = map(str, given) if isinstance(given, list) else str(given).split(",")
    # `probed` returns "" if no advice is wanted, or the token cannot find out.
    if warning := probed(call, partial(unknown_policies, names)):
        call.warn(warning)


@command("delete [options] PATH [K=V...]", *OUTPUT_FLAGS, arguments=(1, ANY_NUMBER))
def delete(call: Call) -> int:
    """Delete the data at a path.

    $ conclave delete secret/metadata/app
    """
    path = call.path_argument()
    params = parse_params(call.arguments[1:], call.stdin, call.warn)
    # The API reports success for a misspelt name, too. So `noting_absence` looks for the entry first, and warns afterwards.
    with doing(f"Error deleting {path}"), noting_absence(call, partial(missing_entry, path)):
        secret = call.client.delete(path, params)
    # Every record of an auth method counts as a role here, except a user.
    is_role = path.startswith("auth/") and "/users/" not in path
    # A response without a body has no request id. Its warnings have come in a header.
    has_only_warnings = secret is not None and not secret.request_id and not secret.data
    if is_role and has_only_warnings and not call.wants_advice:
        # Scripts expect Vault's output, which has no warnings here. The deletion of a user warns even in a script.
        secret = None
    return show_written(call, secret, f"Success! Data deleted (if it existed) at: {path}")


@command("list [options] PATH", FORMAT, *_PAGE, arguments=(1, 1))
def list_names(call: Call) -> int:
    """List the names at a path.

    $ conclave list secret/metadata
    """
    return _list(call, "list")


@command("scan [options] PATH", FORMAT, *_PAGE, arguments=(1, 1))
def scan(call: Call) -> int:
    """List the names at a path, including those in all directories below.

    $ conclave scan secret/metadata
    """
    return _list(call, "scan")


def _list(call: Call, verb: str) -> int:
    path = call.path_argument()
    params: dict[str, str] = {}
    if after := call.flags.text("after"):
        params["after"] = after
    params.update(_snapshot_query(call))
    if call.flags.is_given("limit"):
        params["limit"] = str(call.flags.integer("limit"))
    activity = "scanning" if verb == "scan" else "listing"
    with doing(f"Error {activity} {path}"):
        secret = call.client.list_names(path, params, verb=verb)
    if secret is None and call.wants_advice:
        advice = mount_advice(call.client.settings, path)
        if advice:
            call.warn(advice.lstrip())
    return show_names(call, secret, path)


def _snapshot_query(call: Call) -> dict[str, str]:
    snapshot_id = call.flags.text("snapshot-id")
    if call.flags.is_given("snapshot-id") and not snapshot_id:  # The server would read the live state.
        raise UsageError("-snapshot-id is empty")
    return {"read_snapshot_id": snapshot_id} if snapshot_id else {}


@command("unwrap [options] [TOKEN]", *OUTPUT_FLAGS, arguments=(0, 1))
def unwrap(call: Call) -> int:
    """Unwrap the response in a wrapping token, or run an approved request. This works only once.

    Without TOKEN, the client's own token is used.

        $ conclave unwrap hvs.CAES...
    """
    client_token = call.client.settings.token
    wrapping_token = call.argument(0).strip() or client_token
    # Without a login, the wrapping token authenticates the request itself. Then the body need not name it.
    client = call.client if client_token else call.client.replaced(token=wrapping_token)
    body = None
    if client_token and wrapping_token != client_token:
        body = {"token": wrapping_token}
    with doing("Error unwrapping"):
        if call.flags.boolean("wait-for-approval"):
            secret: Secret | None = secret_of(released(client, wrapping_token, call.warn).json())
        else:
            secret = client.unwrap(body)
    if secret is None:
        raise ServerError("Could not find wrapped response")
    return show_written(call, secret, "Success! The request has run.")


@command("path-help [options] PATH", FORMAT, arguments=(1, 1))
def path_help(call: Call) -> int:
    """Print the server's help for a path.

    $ conclave path-help secret
    """
    path = call.path_argument()
    with doing("Error retrieving help"):
        response = call.client.fetch("GET", path, params={"help": "1"})
    text = response.get("help")
    if not isinstance(text, str):
        raise CommandError(f"there is no help for {path}")
    if not show_document(call, response.get("openapi")):
        call.out(text.strip("\n"))
    return EXIT_OK

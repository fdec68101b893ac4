"""`whoami`, `logout` and `change-password`: the commands about one's own login.

The client's token comes from a variable such as `VAULT_TOKEN`, or else it is the *stored* one that `login` has saved
(`client/stored_token.py`). Without either, an agent may add its own token to the requests. A *named* server
(`Settings.server`) has a stored token of its own, and ignores the variables.
"""

from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

from conclave.cli import reading
from conclave.cli.command import OUTPUT_FLAGS, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document, show_secret, show_written
from conclave.cli.settings import bulk_settings
from conclave.client.errors import EXIT_OK, CommandError, Rejected, UsageError
from conclave.client.responses import Secret
from conclave.client.stored_token import ForeignToken, TokenStore
from conclave.formats.text import unseen_in, variable

_LOOKUP: Final = "auth/token/lookup-self"
_ROOT_TOKEN_EFFECTS: Final = (
    "This is a root token, and maybe the only one. Its child tokens and leases end with it.",
    "A new one needs `conclave operator generate-root`, and the key shares.",
)


@command("whoami [options]", *OUTPUT_FLAGS)
def whoami(call: Call) -> int:
    """Print who you are logged in as, where, and with which policies.

    Unlike `token lookup`, it never prints the token.
    """
    with doing("Error looking up token"):
        found = call.client.replaced(wrap_ttl="").needing_results().fetch("GET", _LOOKUP)["data"]
    meta = found.get("meta") or {}
    settings = call.client.settings
    shown = {
        "name": meta.get("username") or meta.get("role_name") or found.get("display_name", ""),
        "login": found.get("path", ""),
        "server": settings.server or settings.shown_address,
        "namespace": found.get("namespace_path") or "root",
        "policies": sorted({*(found.get("policies") or ()), *(found.get("identity_policies") or ())}),
        "expires": found.get("expire_time") or "never",
        "token_source": _token_source(call),
    }
    if not call.flags.text("field") and show_document(call, shown):
        return EXIT_OK
    return show_secret(call, Secret(data=shown))


def _token_source(call: Call) -> str:
    if name := _token_variable(call):
        return name
    return "stored login" if call.client.settings.token else "agent"


@command("logout [options]", Flag("no-revoke", "Only forget the token; this needs no server.", Kind.BOOLEAN), YES)
def logout(call: Call) -> int:
    """Revoke your token, and forget it.

    Its child tokens and leases end, too. It asks before it revokes a root token, or forgets a token without revoking it.
    """
    # `bulk_settings` changes nothing. It rejects flags that only make sense for a single request, such as -wrap-ttl.
    settings = bulk_settings(call.client.settings)
    if not settings.token:
        call.out(f"You are not logged in at {settings.destination}.")
        return EXIT_OK
    store = TokenStore(call.environment, settings)
    variable_name = _token_variable(call)
    # A token from a variable can differ from the stored one. The stored token is erased only if it is the one in use.
    stored = ""
    with suppress(ForeignToken):  # The stored token belongs to another server, so it is left alone.
        stored = store.read() if variable_name else settings.token
    with doing("Error logging out; the token is kept (-no-revoke forgets it)"):
        call.out(_revoke(call))
    if stored == settings.token:
        store.erase()
        call.out("Removed the stored token.")
    elif stored:
        call.warn(f"Another token is stored. To end that login, repeat this command without {variable_name}.")
    if variable_name:
        call.warn(f"The token comes from {variable_name}. Run `unset {variable_name}`.")
    return EXIT_OK


def _revoke(call: Call) -> str:
    """Revoke the token if that is wanted and possible, and return the result in words.

    `call.confirm` raises if the user declines, so that `logout` keeps the token.
    """
    # A request of this client that needs an approval is denied, unless the command waits for approvals.
    client = call.client.needing_results()
    if not call.flags.boolean("no-revoke"):
        found = _read_if_permitted(call, _LOOKUP)
        if found.get("type") == "batch":
            return f"A batch token cannot be revoked. It expires at {found.get('expire_time')}."
        if "root" in (found.get("policies") or ()):
            call.confirm(_ROOT_TOKEN_EFFECTS)
        try:
            client.write("auth/token/revoke-self")
        except Rejected as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            if "invalid token" in error.cause:
                # Without a named server, all addresses share one stored token, so it may come from a login elsewhere.
                is_shared = not (client.settings.server or _token_variable(call))
                if is_shared:
                    call.confirm(["The stored token has expired, or belongs to another server and stays valid there."])
                return f"The token has expired, or is not valid at {client.settings.destination}."
            call.warn("The server refuses to revoke the token. It may have expired, or lack the permission.")
        else:
            return f"Revoked your token at {client.settings.destination}."
    # The token is not revoked: -no-revoke was given, or the server has denied the request.
    call.confirm(["The token may stay valid, and this may be its only copy."])
    return "The token is not revoked."


@command("change-password [options] [-]", arguments=(0, 1))
def change_password(call: Call) -> int:
    """Change your own password, after a login with userpass.

    It prompts for the current and the new password; "-" reads them from two lines of stdin. It needs no policy. A wrong
    password counts as a failed login. Your tokens stay valid.
    """
    if call.argument(0) not in ("", "-"):
        raise UsageError('This command prompts for the passwords. Its only argument is "-", to read them from stdin.')
    bulk_settings(call.client.settings)  # This rejects flags that only make sense for a single request.
    with doing("Error changing the password"):
        found = _read_if_permitted(call, "sys/internal/ui/token")
        if "password_path" not in found:
            call.client.read(_LOOKUP)  # An invalid token gets its usual error.
            raise CommandError(
                "This needs a token from `conclave login -method=userpass`, and a server that offers the change.\n"
                "With a policy for it, use `conclave write auth/MOUNT/users/NAME/password password=@FILE`."
            )
        client = call.client.replaced(namespace=found["namespace_path"])
        return show_written(call, client.write(found["password_path"], _passwords(call)), "Your password is changed.")


def _passwords(call: Call) -> dict[str, str]:
    if call.arguments:  # The only possible argument is "-".
        current, _, new = reading.text("-", call.stdin).replace("\r\n", "\n").rstrip("\n").partition("\n")
    else:
        current = call.prompt_hidden("Current password (will be hidden): ")
        new = call.prompt_hidden("New password: ")
        if new != call.prompt_hidden("Repeat it: "):
            raise CommandError("The new passwords differ. Nothing is changed.")
    problem = "has several lines" if "\n" in new else unseen_in(new)
    if problem:
        raise CommandError(f"The new password {problem}. Nothing is changed.")
    return {"current_password": current, "password": new}


def _read_if_permitted(call: Call, path: str) -> dict[str, Any]:
    try:
        return dict(call.client.without_approvals().fetch("GET", path)["data"])
    except Rejected as error:
        if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
            raise
        return {}


def _token_variable(call: Call) -> str:
    """Return the name of the variable that the token comes from; "" if it comes from none."""
    if call.client.settings.server:  # A named server ignores these variables.
        return ""
    name, _ = variable(call.environment, "BAO_TOKEN", "VAULT_TOKEN")
    return name

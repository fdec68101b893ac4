"""`login`: gets a token from an auth method, and stores it for later commands.

    authenticate ▸ unwrap a wrapped token, if it is to be stored ▸ ask for the codes of MFA ▸ store the token ▸ show it

There are three ways to authenticate. The method "token" only looks up an existing token, and "oidc" opens a browser. Each
other method sends one request, which a function in `_BODIES` or from `_cloud_request` builds from the K=V pairs.

A `Secret` is any response of the server. Here its `auth` has the token, or its `wrap_info` has a wrapping token.
"""

import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, Final

from conclave.cli import reading
from conclave.cli.command import ANY_NUMBER, OUTPUT_FLAGS, Call, command, doing
from conclave.cli.flags import Flag, Kind, setting
from conclave.cli.login.mfa import requirement_of, show_requirement, with_codes
from conclave.cli.output import auth_rows, field_of, show_field, show_rows, show_secret, show_warnings
from conclave.cli.values import parse_data
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, ServerError, UsageError
from conclave.client.named_servers import LOGIN_METHODS, NamedServers, login_words
from conclave.client.responses import Secret, json_object
from conclave.client.spelling import did_you_mean
from conclave.client.stored_token import TokenStore
from conclave.formats.text import TextError, clean_value, variable, without_last_commas
lazy from conclave.cli.login.browser import browser_login
lazy from conclave.cli.login.number_challenge import showing_number
lazy from conclave.client.cloud_logins import login_body, login_type

_TRUE: Final = ("true", "t", "1")
_FALSE: Final = ("false", "f", "0")
_STORED: Final = """\
Success! You are now authenticated. The token information displayed below is
already stored in the token helper. You do NOT need to run "conclave login" again.
Future Conclave requests will automatically use this token.
"""
_NOT_STORED: Final = """\
The token was not stored in token helper. Set the BAO_TOKEN environment
variable or pass the token below with each request to Conclave.
"""
_SHADOWED: Final = """\
WARNING! The {name} environment variable is set, and overrides the token that
this login stores. Unset it, or set it to the new token.
"""


@command(
    "login [options] [TOKEN | K=V...]",
    *OUTPUT_FLAGS,
    Flag("method", "The type of auth method.", default="token"),
    Flag("path", "Mount path; by default, the type."),
    Flag("no-store", "Do not store the token.", Kind.BOOLEAN),
    Flag("no-print", "Do not print the token.", Kind.BOOLEAN),
    Flag("token-only", "Print only the token, and do not store it.", Kind.BOOLEAN),
    arguments=(0, ANY_NUMBER),
)
def login(call: Call) -> int:
    """Get a token, and store it for later commands.

    The method "token" (the default) takes an existing token as its argument; "-" reads it from stdin, and without an
    argument, it is prompted for. With lookup=false, it is not checked. Other methods take their credentials as K=V pairs;
    "-" reads the password from stdin, or a JSON object with the pairs.

        $ conclave login hvs.CAES...
        $ conclave login -method=userpass username=alice
        $ conclave login -method=ldap username=alice
        $ conclave login -method=okta username=alice totp=123456
        $ conclave login -method=github token=ghp_...
        $ conclave login -method=cert -client-cert=web.pem -client-key=web.key
        $ conclave login -method=approle role_id=... secret_id=...
        $ conclave login -method=aws role=web header_value=vault.example.com
        $ conclave login -method=azure role=web
        $ conclave login -method=gcp role=web

    The method "oidc" opens a browser, in which you log in at your identity provider:

        $ conclave login -method=oidc role=dev
    """
    call.needs_token = False
    secret = _authenticate(call)
    if secret.auth is None and secret.wrap_info is None:
        raise ServerError("Error authenticating: the server returned no token")
    if secret.wrap_info is not None and _wants_storing(call):
        secret = _unwrapped(call, secret.wrap_info["token"])
    secret = with_codes(call, secret)
    if requirement_of(secret):  # MFA is still required, because the codes could not be prompted for.
        return show_requirement(call, secret)
    if call.flags.boolean("token-only") or call.flags.boolean("no-print") or call.flags.text("field"):
        show_warnings(call, secret.warnings)
    if call.flags.boolean("token-only"):
        return show_field(call, _token_of(secret), missing="the server returned no token")
    return _store_and_show(call, secret)


def _wants_storing(call: Call) -> bool:
    return not (call.flags.boolean("no-store") or call.flags.boolean("token-only"))


def _token_of(secret: Secret) -> Any:
    """Return the token of a login, or else its wrapping token."""
    if secret.auth and secret.auth.get("client_token"):
        return secret.auth["client_token"]
    return (secret.wrap_info or {}).get("token", "")


def _store_and_show(call: Call, secret: Secret) -> int:
    """Return the exit code. A token that cannot be stored is still shown."""
    is_stored = False
    code = EXIT_OK
    if secret.auth is not None and _wants_storing(call):
        is_stored = _store(call, secret.auth["client_token"])
        if not is_stored:
            code = EXIT_SERVER
    if call.flags.boolean("no-print"):
        return code
    shown_code = _show(call, secret, is_stored=is_stored)
    return code if shown_code == EXIT_OK else shown_code


def _authenticate(call: Call) -> Secret:
    method = call.flags.text("method").lower()
    if method == "token":
        return _look_up(call)
    make_request = _BODIES.get(method) or _cloud_request(method)
    if make_request is None and method != "oidc":
        raise UsageError(
            f'Unknown auth method: {method}. Use "conclave auth list" to see which are enabled; '
            f"some can only be used with the HTTP API.{did_you_mean(method, [*_BODIES, 'oidc', 'token'])}"
        )
    data = _fields(call, "token" if method == "github" else "password")
    path = (call.flags.text("path") or data.pop("mount", "") or method).strip("/")
    if make_request is None:  # oidc
        result = browser_login(call, path, data)
        _remember_login(call, login_words(method, path, role=str(data.get("role", ""))))
        return result
    if isinstance(data.get("password"), str):
        data["password"] = data["password"].rstrip("\r\n")  # from `echo PASSWORD |`, or from a file
    with doing("Error authenticating"):
        suffix, body = make_request(call, data)
        with _while_waiting(call, method, path, body):
            secret = call.client.replaced(token="").write(f"auth/{path}/login{suffix}", body)
    if method in LOGIN_METHODS:  # those that ask a person for the credentials
        _remember_login(call, login_words(method, path, username=suffix.removeprefix("/")))
    return secret or Secret()


def _remember_login(call: Call, arguments: list[str]) -> None:
    """Store this login's arguments, so that a later command can suggest them once the token has expired.

    This applies only to a server that the user has given a name (`client/named_servers.py`).
    """
    name = call.client.settings.server
    if name and _wants_storing(call):
        with suppress(OSError):
            NamedServers(call.environment).note_login(name, arguments)


def _fields(call: Call, credential: str) -> dict[str, Any]:
    """Parse K=V pairs. "-" reads a JSON object; any other input is the value of `credential`."""
    data = parse_data([word for word in call.arguments if word != "-"], call.stdin, call.warn)
    if "-" not in call.arguments:
        return data
    text = reading.text("-", call.stdin)
    piped = json_object(without_last_commas(text).encode())
    # A password may itself be a JSON object. That is assumed if the arguments name a user, and the credential is
    # neither among the arguments nor a key of the object.
    is_credential = not piped or ("username" in data and credential not in piped | data)
    return ({credential: text} if is_credential else piped) | data


def _while_waiting(call: Call, method: str, path: str, body: dict[str, Any]) -> AbstractContextManager[None]:
    """Return the context for the login request. For Okta, it prints the number that the user must choose in a push."""
    if method != "okta":
        return nullcontext()

    return showing_number(call, f"auth/{path}/verify/{body['nonce']}")


def _look_up(call: Call) -> Secret:
    """A login with a token creates nothing: it looks up the token, and returns the result in the form of a login."""
    bare = [word for word in call.arguments if "=" not in word]
    given = parse_data([word for word in call.arguments if "=" in word], call.stdin, call.warn)
    lookup = str(given.pop("lookup", "true")).lower()
    tokens = [*bare, *given.values()]
    has_unknown_fields = any(name != "token" for name in given)
    if len(tokens) > 1 or has_unknown_fields or lookup not in (*_TRUE, *_FALSE):
        raise UsageError('the method "token" takes one token, and lookup=true or false\nName another with -method.')
    token = reading.line(call.stdin) if bare == ["-"] else clean_value("".join(map(str, tokens)))
    token = token or call.prompt_hidden("Token (will be hidden): ")
    if lookup in _FALSE:
        return Secret(auth={"client_token": token})
    client = call.client.replaced(token=token, wrap_ttl="")
    with doing("Error authenticating"), doing("error looking up token"):
        secret = client.read("auth/token/lookup-self")
    data = secret.data if secret is not None and isinstance(secret.data, dict) else {}
    policies = list(data.get("policies") or [])
    identity = data.get("identity_policies")
    auth = {
        "client_token": token,
        "accessor": data.get("accessor", ""),
        "policies": sorted({*policies, *(identity or [])}) if identity else policies,
        "token_policies": policies,
        "identity_policies": identity,
        "metadata": data.get("meta"),
        "orphan": False,
        "entity_id": "",
        "lease_duration": data.get("ttl") or 0,
        "renewable": bool(data.get("renewable")),
    }
    return Secret(auth=auth)


def _unwrapped(call: Call, token: str) -> Secret:
    with doing("Error unwrapping the token"):
        return call.client.replaced(token=token, wrap_ttl="").unwrap() or Secret()


# Builds a method's request from the K=V pairs. It returns the path after `login`, such as "/alice" or "", and the body.
_Body = Callable[[Call, dict[str, Any]], tuple[str, dict[str, Any]]]


def _user_and_password(call: Call, data: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    username = data.pop("username", "") or setting(call.environment, "USERNAME") or call.environment.get("USER", "")
    if not username:
        raise UsageError("Error authenticating: 'username' must be given")
    data["password"] = data.get("password") or call.prompt_hidden("Password (will be hidden): ")
    return f"/{username}", data


def _directory_account(call: Call, data: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    environment = call.environment
    data["username"] = data.get("username") or setting(environment, "USERNAME") or environment.get("LOGNAME", "")
    data["password"] = data.get("password") or setting(environment, "LDAP_PASSWORD")
    return _user_and_password(call, data)


def _okta_account(call: Call, data: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    # The name at Okta is rarely that of the local account, and a wrong guess locks somebody out.
    if not data.get("username"):
        raise UsageError("Error authenticating: 'username' must be given")
    return _user_and_password(call, {"nonce": os.urandom(16).hex()} | data)


def _access_token(call: Call, data: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    data["token"] = (
        data.get("token")
        or setting(call.environment, "AUTH_GITHUB_TOKEN")
        or call.prompt_hidden("GitHub Personal Access Token (will be hidden): ")
    )
    return "", data


def _as_given(_call: Call, data: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    return "", data


def _certificate(_call: Call, data: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    return "", {"name": data.get("name", "")}


def _cloud_request(method: str) -> _Body | None:
    """Return the request of a cloud's method; None for any other."""
    # The names are repeated here, because the one-file client `conclave.pyz` lacks the lazily imported `cloud_logins`.
    if method not in ("aws", "azure", "gcp"):
        return None

    def request(call: Call, data: dict[str, Any]) -> tuple[str, dict[str, Any]]:
        for key, value in data.items():
            if not isinstance(value, str):
                raise UsageError(f"Error authenticating: {key!r} must be given once, as a string")
        pairs = {key: clean_value(value) for key, value in data.items() if key != "mount"}
        login = login_type(method).from_pairs(pairs)
        for warning in login.warnings(pairs):
            call.warn(warning)
        return "", login_body(login, call.environment)

    return request


_BODIES: Final[dict[str, _Body]] = {
    "userpass": _user_and_password,
    "ldap": _directory_account,
    "radius": _user_and_password,
    "okta": _okta_account,
    "github": _access_token,
    "approle": _as_given,
    "jwt": _as_given,
    "kubernetes": _as_given,
    "cert": _certificate,
}


def _store(call: Call, token: str) -> bool:
    """Store the token for later commands; if that fails, warn and return False."""
    settings = call.client.settings
    if not settings.server:
        name, _ = variable(call.environment, "BAO_TOKEN", "VAULT_TOKEN")
        if name:
            call.warn(_SHADOWED.format(name=name))
    try:
        TokenStore(call.environment, settings).write(token)
    except (OSError, CommandError, TextError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        call.warn(f"Error storing token: {cause}. The login succeeded; the token is valid, but was not stored.")
        return False
    return True


def _show(call: Call, secret: Secret, *, is_stored: bool) -> int:
    if call.flags.text("field"):
        name = call.flags.text("field")
        return show_field(call, field_of(secret, name), missing=f'Field "{name}" not present in secret')
    if call.format != "table" or secret.auth is None:
        return show_secret(call, secret)
    # Scripts match these messages, so `_STORED` is printed even if the token is not stored. A warning then corrects it.
    call.out(_STORED)
    if not is_stored:
        call.warn(_NOT_STORED)
    show_rows(call, auth_rows(secret.auth))
    show_warnings(call, secret.warnings)
    return EXIT_OK

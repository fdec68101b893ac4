"""The client's settings from flags, environment, named servers and the stored token.

Flags have precedence over BAO_ variables, and these over VAULT_ variables. A named server replaces all variables that
describe a server, so that the credentials of two servers never mix. A contradiction stops the command, or warns if a flag
decides it.

A *named server* is an address with its own TLS settings, namespace and token, saved by `conclave servers add`. The flag
-server chooses one; without that flag, CONCLAVE_SERVER or the user's default does. A *contradiction* is a variable such as
VAULT_ADDR or VAULT_TOKEN that differs from the chosen server's setting. `chosen_server` has the rules.

The values in `flags` already include the environment: without -address, `flags.text("address")` is that of VAULT_ADDR. Only
`flags.is_typed` tells whether a flag is on the command line.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from conclave.cli.flags import Values, setting
from conclave.client import http_proxy
from conclave.client.errors import UsageError
from conclave.client.named_servers import FLAGS, SERVER_VARIABLE, NamedServers
from conclave.client.settings import TIMEOUT_SECONDS, Settings
from conclave.client.spelling import did_you_mean
from conclave.client.stored_token import ForeignToken, TokenStore
from conclave.formats.durations import NANOSECONDS, format_duration_ns, parse_strict_duration_ns
from conclave.formats.text import clean_value, variable

DECISIVE_VARIABLES: Final = ("ADDR", "AGENT_ADDR", "TOKEN", "NAMESPACE")
"""These say where a request goes, and as whom. Only the flag -server overrides them."""
NO_SERVER: Final = "-"
"""As the value of CONCLAVE_SERVER, it turns the default server off."""
_OTHER_SERVER_VARIABLES: Final = (
    *("TOKEN_PATH", "HEADERS", "CACERT", "CACERT_BYTES", "CAPATH"),
    *("CLIENT_CERT", "CLIENT_KEY", "TLS_SERVER_NAME", "SKIP_VERIFY"),
)
SERVER_VARIABLES: Final = (*DECISIVE_VARIABLES, *_OTHER_SERVER_VARIABLES)
"""The variables that a named server replaces."""
_UNSUPPORTED_VARIABLES: Final = ("RATE_LIMIT", "SRV_LOOKUP")
_DIGITS_MAX: Final = 18


def client_settings(
    flags: Values,
    environment: Mapping[str, str],
    warn: Callable[[str], None],
    *,
    needs_token: bool = True,
    is_script: bool = False,
) -> Settings:
    """Determine the settings for all requests of a command, and warn of variables that have no effect.

    Raises:
        CommandError: a variable, header or name is invalid, or the token helper has failed.
    """
    name = chosen_server(flags, environment, warn, is_script=is_script)
    settings = server_settings(flags, environment, name)
    has_ca = bool(settings.ca_cert or settings.ca_cert_text or settings.ca_path)
    # The variables may apply instead of a named server, but have its address and no CA. That server's CA is then used.
    if not (name or flags.is_typed("address") or has_ca):
        settings = settings._replace(ca_cert=_saved_ca(environment, settings.address))
    warn_of_conflicts(flags, environment, settings, warn)
    _warn_of_ignored(flags, environment, settings, warn)
    # The token comes from the first of these that has one: -dr-token, the environment, the stored login.
    token = clean_value(flags.text("dr-token"))
    if not token and not name:  # A named server ignores the token in the environment.
        token = setting(environment, "TOKEN")
    if needs_token and not token:
        try:
            token = TokenStore(environment, settings).read()
        except ForeignToken as error:
            warn(f"Warning: no token is sent: {error}")
    # A printed curl command fetches the token with another command, which must choose the same server.
    if settings.show and (flags.is_typed("address") or NamedServers(environment).names()):
        settings = settings._replace(token_flag=f"-server={name}" if name else f"-address={settings.address}")
    return settings._replace(token=token)


def _warn_of_ignored(
    flags: Values, environment: Mapping[str, str], settings: Settings, warn: Callable[[str], None]
) -> None:
    """Warn of an address, variables and proxies that have no effect."""
    if flags.is_typed("address") and _comparable(clean_value(flags.text("address"))) != _comparable(settings.address):
        warn(f"Warning: -address is ignored; requests go to {settings.shown_address}")
    if unused := set_variables(environment, _UNSUPPORTED_VARIABLES):
        warn(f"Warning: not supported, and ignored: {unused}")
    if settings.address.startswith("http://"):
        unused, _ = variable(environment, *http_proxy.OWN_VARIABLES)
        if unused:
            warn(f"Warning: {unused} is ignored, because only HTTPS uses a proxy")
    if settings.address.startswith("https://"):
        for unused in http_proxy.unsupported(environment):
            warn(f"Warning: {unused} is ignored, because only a proxy with http:// is supported")


def chosen_server(
    flags: Values, environment: Mapping[str, str], warn: Callable[[str], None], *, is_script: bool = False
) -> str:
    """Return the name of the command's server; "" if no named server applies.

    The flags -server and -address always decide. Otherwise, the server of CONCLAVE_SERVER or the default server is compared
    with the `DECISIVE_VARIABLES`:

    * If the variables have the server's address and namespace, the server is used with its stored login. But the variables
      apply if there is no such login, or if they have a token.
    * If none of the variables differs from the server's settings, the server is used.
    * If the variables have an address and contradict the default server, a script (a command that cannot prompt) follows
      the variables, with a warning. That does not hold for a server that CONCLAVE_SERVER names.

    Raises:
        UsageError: the variables contradict the server in any other way.
    """
    if flags.is_given("server"):
        if not flags.text("server"):  # `-server=$UNSET` must not reach the default server
            raise UsageError("-server needs the name of a server")
        return flags.text("server")
    if flags.is_typed("address") or flags.is_typed("agent-address"):
        return ""
    name = _selected(environment)
    if not name:
        return ""
    named = server_settings(flags, environment, name)
    differing = _contradicting(flags, environment, named)
    address = clean_value(flags.text("agent-address") or flags.text("address"))
    # For the default server "prod", which has a stored login and no namespace:
    #
    #   VAULT_ADDR   VAULT_TOKEN            result
    #   unset        unset, or the login's  "prod"
    #   unset        another token          an error
    #   prod's       unset                  "prod"
    #   prod's       the login's            ""
    #   prod's       another token          "", with a warning
    #   another      any                    an error; in a script "", with a warning
    if address and _describes_same_server(flags, named, differing):
        return name if _uses_stored_login(environment, named, differing, warn) else ""
    if not differing:
        return name
    is_default = not _value(environment, SERVER_VARIABLE)
    if is_script and address and is_default:
        warn(f'Warning: using {Settings(address).shown_address} from the environment, not the default server "{name}"')
        return ""
    raise _contradiction(named, differing, has_address=bool(address))


def _describes_same_server(flags: Values, named: Settings, others: list[str]) -> bool:
    """Tell whether the variables have a named server's address and namespace. They may have their own token for it."""
    namespace = clean_value(flags.text("namespace")).strip("/ ")
    # `others`, here and below, has the names of the variables that differ from the server's settings. If only tokens
    # differ, the address is the same.
    return namespace == named.namespace.strip("/") and _are_tokens(others)


def _uses_stored_login(
    environment: Mapping[str, str], named: Settings, others: list[str], warn: Callable[[str], None]
) -> bool:
    """Tell whether the login at a named server applies. A token in the environment overrides it, with a warning."""
    if not TokenStore(environment, named).is_stored():
        return False
    if others:
        warn(f'Warning: {others[0]} is used instead of your login at the server "{named.server}"')
    return not setting(environment, "TOKEN")


def _contradiction(named: Settings, others: list[str], *, has_address: bool) -> UsageError:
    """Return the error for variables that contradict the chosen server, with both ways to resolve it."""
    name = named.server
    if not has_address and _are_tokens(others):
        namespace = f" VAULT_NAMESPACE={named.namespace}" if named.namespace else ""
        return UsageError(
            f"The chosen server is {named.destination}, but {others[0]} may belong to another server.\n"
            f"To send that token to {name}, also set VAULT_ADDR={named.shown_address}{namespace}. "
            f"To use your login there, run `unset {' '.join(others)}`, or add -server={name}."
        )
    return UsageError(
        f"The chosen server is {named.destination}, but the environment has another address, namespace or token.\n"
        f"To use {name}, run `unset {' '.join(others)}`, or add -server={name}. "
        f"To use the variables, set {SERVER_VARIABLE}={NO_SERVER}, or add -address."
    )


def _are_tokens(variables: list[str]) -> bool:
    return all(each.endswith("_TOKEN") for each in variables)


def _value(environment: Mapping[str, str], full_name: str) -> str:
    """Return the value of exactly this variable; "" if it is not set. `setting` tries the prefixes BAO_ and VAULT_."""
    _, value = variable(environment, full_name)
    return value


def _selected(environment: Mapping[str, str]) -> str:
    """Return the name of the server for commands without a flag; "" if there is none."""
    name = _value(environment, SERVER_VARIABLE) or NamedServers(environment).default()
    return "" if name == NO_SERVER else name


def _saved_ca(environment: Mapping[str, str], address: str) -> str:
    """Return the CA file of the selected server, if the variables have its address."""
    servers = NamedServers(environment)
    name = _selected(environment)
    saved = servers.read(name) if name and name in servers.names() else {}
    is_same = _comparable(str(saved.get("address", ""))) == _comparable(address)
    return str(saved.get("ca-cert", "")) if is_same else ""


def _contradicting(flags: Values, environment: Mapping[str, str], named: Settings) -> list[str]:
    """Return the decisive variables that differ from a named server's settings."""
    expected = {
        "ADDR": named.address,
        "AGENT_ADDR": named.address,
        "TOKEN": _token_to_compare(environment, named),
        "NAMESPACE": named.namespace,
    }
    if flags.is_typed("namespace"):  # The flag overrides both the variable and the server's namespace.
        del expected["NAMESPACE"]
    differing = []
    for name, expected_value in expected.items():
        for full_name in set_variables(environment, [name]).split():
            value = _value(environment, full_name)
            if _comparable(value) != _comparable(expected_value):
                differing.append(full_name)
    return differing


def _token_to_compare(environment: Mapping[str, str], named: Settings) -> str:
    """Return a named server's stored token, or "". It is only read if the environment has a token, too."""
    if not setting(environment, "TOKEN"):
        return ""
    store = TokenStore(environment, named)
    if store.is_stored():
        with suppress(ForeignToken):
            return store.read()
    return ""


def warn_of_conflicts(
    flags: Values, environment: Mapping[str, str], settings: Settings, warn: Callable[[str], None]
) -> None:
    """Warn of the variables that others override. Values are not shown, because some are tokens."""
    if settings.server:
        unused = _contradicting(flags, environment, settings)
        if not setting(environment, "ADDR"):  # With an address, the remaining variables belong to that address.
            unused += set_variables(environment, _OTHER_SERVER_VARIABLES).split()
        if unused:
            warn(
                f'Warning: the server "{settings.server}" has its own settings and token, and ignores: {" ".join(unused)}'
            )
        return
    # Each variable is paired with the flag that overrides it.
    for name, flag in zip(DECISIVE_VARIABLES, ("address", "agent-address", "dr-token", "namespace"), strict=True):
        values = {_comparable(_value(environment, full)) for full in set_variables(environment, [name]).split()}
        if len(values) > 1 and not flags.is_typed(flag):
            warn(f"Warning: BAO_{name} and VAULT_{name} differ; BAO_{name} is used")


def _comparable(value: str) -> str:
    """Return an address or a namespace without the differences in spelling that do not matter."""
    if url := re.fullmatch(r"(?i)(https?)://([^/]*)(.*)", value):
        scheme = url[1].lower()
        default_port = ":443" if scheme == "https" else ":80"
        host = url[2].lower().removesuffix(default_port)
        value = f"{scheme}://{host}{url[3]}"
    return value.strip("/ ")


def set_variables(environment: Mapping[str, str], names: Iterable[str]) -> str:
    """Return the full names of those variables that have a value, separated by spaces."""
    return " ".join(full for name in names for full in (f"BAO_{name}", f"VAULT_{name}") if _value(environment, full))


def server_settings(flags: Values, environment: Mapping[str, str], name: str) -> Settings:
    """Return the settings without a token, for a named server, or for "".

    Raises:
        UsageError: a variable, header or name is invalid.
    """
    if name:
        if flags.is_typed("address") or flags.is_typed("agent-address"):
            raise UsageError("-server excludes -address and -agent-address: its token goes only to its own address")
        check_server_name(environment, name)
        # The server's saved flags replace the values from the environment. Those that it has not saved are cleared.
        cleared = dict.fromkeys([*FLAGS, "agent-address"])
        flags = flags.with_defaults({**cleared, **NamedServers(environment).read(name)})
    headers: dict[str, str] = {} if name else _headers(environment)
    headers |= flags.pairs("header")
    _reject_reserved_headers(headers, flags)
    namespace = clean_value(flags.text("namespace")).strip("/ ")
    wrap_ns = flags.integer("wrap-ttl")
    show = _shown_instead(flags)
    return Settings(
        address=clean_value(flags.text("agent-address") or flags.text("address")) or Settings().address,
        namespace=namespace + "/" if namespace else "",
        wrap_ttl=format_duration_ns(wrap_ns) if wrap_ns else "",
        mfa=tuple(flags.strings("mfa")),
        unlock_key=flags.text("unlock-key"),
        headers=tuple(headers.items()),
        ca_cert=flags.text("ca-cert"),
        ca_cert_text="" if name else setting(environment, "CACERT_BYTES"),
        ca_path=flags.text("ca-path"),
        client_cert=flags.text("client-cert"),
        client_key=flags.text("client-key"),
        tls_server_name=flags.text("tls-server-name"),
        is_tls_checked=not flags.boolean("tls-skip-verify"),
        are_redirects_followed=not flags.boolean("disable-redirects"),
        retries_max=_number(environment, "MAX_RETRIES"),
        timeout_seconds=_timeout_seconds(environment),
        show=show,
        server=name,
        proxy_variables=http_proxy.supported(environment),
        approval_reason=flags.text("approval-reason").strip(),
    )


def _reject_reserved_headers(headers: Iterable[str], flags: Values) -> None:
    for header in headers:
        if header.lower().startswith("x-vault-"):
            source = "-header" if header in flags.pairs("header") else "VAULT_HEADERS"
            raise UsageError(f"{source} must not set {header}: headers that start with X-Vault- are the client's own")


def _shown_instead(flags: Values) -> str:
    """Return what a command prints instead of sending its request: "curl", "policy", or "" to send it."""
    if flags.boolean("output-curl-string"):
        if flags.boolean("output-policy"):
            raise UsageError("cannot specify both -output-curl-string and -output-policy")
        return "curl"
    return "policy" if flags.boolean("output-policy") else ""


def check_server_name(environment: Mapping[str, str], name: str) -> None:
    """Raise `UsageError`, with the nearest name, unless a server has this one."""
    servers = NamedServers(environment)
    try:
        servers.check_known(name)
    except UsageError as error:
        raise UsageError(f"{error}{did_you_mean(name, servers.names())}") from None


def bulk_settings(settings: Settings) -> Settings:
    """Return the client's settings for a command that sends many requests.

    Raises:
        UsageError: a flag only makes sense for a single request.
    """
    if settings.show or settings.wrap_ttl:
        raise UsageError("This command sends many requests; it has no -output-curl-string, -output-policy or -wrap-ttl")
    return settings


def _headers(environment: Mapping[str, str]) -> dict[str, str]:
    with suppress(ValueError):
        found = json.loads(setting(environment, "HEADERS") or "{}")
        if isinstance(found, dict) and all(isinstance(value, str) for value in found.values()):
            return found
    raise UsageError("""VAULT_HEADERS must be a JSON object of strings, such as {"X-Team": "shop"}""")


def _number(environment: Mapping[str, str], name: str) -> int:
    text = setting(environment, name)
    if text and not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
        raise UsageError(f"BAO_{name} must be a number, not {text!r}")
    return int(text or "0")


def _timeout_seconds(environment: Mapping[str, str]) -> float | None:
    """Return the time limit of a request; None, given as 0 or less, means no limit."""
    text = setting(environment, "CLIENT_TIMEOUT")
    if not text:
        return TIMEOUT_SECONDS
    try:
        seconds = parse_strict_duration_ns(text) / NANOSECONDS
    except ValueError as error:
        raise UsageError(f"BAO_CLIENT_TIMEOUT: {error}") from error
    return seconds if seconds > 0 else None

"""The commands `servers add`, `list`, `use` and `remove`.

A *named server* is a set of connection flags that the user has saved under a name, with a stored token of its own.
`client/named_servers.py` reads and writes those files, and `cli/settings.py` chooses the server for a command.
"""

import re
import shutil
from pathlib import Path

from conclave.cli.command import FORMAT, HTTP_FLAGS, Call, command, doing
from conclave.cli.flags import Flag, Kind, parse_flags
from conclave.cli.output import show_document
from conclave.cli.settings import check_server_name, chosen_server
from conclave.cli.table import table
from conclave.client.errors import EXIT_OK, CommandError, UsageError
from conclave.client.http_proxy import is_address, supported
from conclave.client.named_servers import FILE_FLAGS, FLAGS, SERVER_VARIABLE, NamedServers
from conclave.client.settings import Settings
from conclave.client.stored_token import TokenStore
from conclave.formats.documents.json_text import cell
from conclave.formats.files import exists
from conclave.formats.text import TextError, clean_value
lazy from conclave.client.pinning import fetch_ca, parse_fingerprint

_MISTAKEN_ADDRESS = r"^http.*([\s@?#]|[^/]/(ui|v1)(/|$))|^unix://[^/]"
"""A URL with white space, credentials, a query, a fragment, or the path of the UI or the API; or a relative socket."""


@command(
    "servers add [options] NAME ADDRESS",
    # These flags lose their environment variables, so that only what is on the command line is saved.
    *(flag._replace(variable="") for flag in HTTP_FLAGS if flag.name in FLAGS and flag.name != "address"),
    Flag("address", "The address, instead of the second argument."),
    Flag("ca-fingerprint", "Fetch and trust the cluster's CA, if it has this fingerprint from `operator tls status`."),
    Flag("force", "Replace a server of this name. It keeps its token only if the address is the same.", Kind.BOOLEAN),
    arguments=(1, 2),
    is_http=False,
    has_trailing_flags=True,
)
def add(call: Call) -> int:
    """Give a server a name.

    The name stands for the address, the TLS settings and the namespace. Its token is never sent to another address.

        $ conclave servers add -ca-cert=ca.pem -namespace=shop prod https://vault.example.com:8200
        $ conclave login -server=prod -method=oidc
        $ conclave kv get -server=prod secret/db
    """
    addresses = [each for each in (call.argument(1), call.flags.text("address")) if each]
    if len(addresses) != 1:
        raise UsageError("Give the address once: as the second argument, or with -address")
    servers = NamedServers(call.environment)
    name = call.argument(0)
    address = clean_value(addresses[0]).rstrip("/")
    if not is_address(address) or re.search(_MISTAKEN_ADDRESS, address):
        raise UsageError("The address must look like https://vault.example.com:8200 or unix:///run/conclave.sock")
    flags: dict[str, str | bool] = {}
    for flag, kind in FLAGS.items():
        value = call.flags.boolean(flag) if kind is bool else clean_value(call.flags.text(flag))
        if value:
            flags[flag] = _absolute_path(flag, str(value)) if flag in FILE_FLAGS else value
    is_known = name in servers.names()
    if is_known and not call.flags.boolean("force"):
        raise UsageError(f'A server is already named "{name}"; -force replaces it')
    ca_pem = _fetched_ca(call, address, flags) if call.flags.is_given("ca-fingerprint") else ""
    if is_known:
        old = _settings(call, name)
        if old.address != address:  # The stored token must never be sent to the new address.
            TokenStore(call.environment, old).erase()
    if ca_pem:
        flags["ca-cert"] = str(servers.write_ca(name, ca_pem))
    servers.write(name, flags | {"address": address})
    call.out(f'Success! Saved the server "{name}". Log in with: conclave login -server={name}')
    return EXIT_OK


def _fetched_ca(call: Call, address: str, flags: dict[str, str | bool]) -> str:
    if flags.keys() & {"ca-cert", "ca-path", "tls-skip-verify"} or not address.startswith("https://"):
        raise UsageError("-ca-fingerprint needs https://, and excludes -ca-cert, -ca-path and -tls-skip-verify")
    settings = Settings(
        address,
        client_cert=str(flags.get("client-cert", "")),
        client_key=str(flags.get("client-key", "")),
        tls_server_name=str(flags.get("tls-server-name", "")),
        proxy_variables=supported(call.environment),
    )
    with doing("Error fetching the CA"):
        return fetch_ca(settings, parse_fingerprint(call.flags.text("ca-fingerprint")))


def _absolute_path(flag: str, name: str) -> str:
    # A saved path must work in any directory. Links are not resolved, because the renewal of a certificate replaces them.
    path = Path(name).expanduser().absolute()
    if not exists(path):
        raise UsageError(f"-{flag}: {path} does not exist")
    return str(path)


@command("servers list [options]", FORMAT, is_http=False)
def list_servers(call: Call) -> int:
    """List the named servers, without contacting them."""
    servers = NamedServers(call.environment)
    found = [
        {
            "name": each.server,
            "address": each.address,
            "namespace": each.namespace,
            "has_token": TokenStore(call.environment, each).is_stored(),
            "default": each.server == servers.default(),
        }
        for each in (_settings(call, name) for name in servers.names())
    ]
    if not show_document(call, found):
        rows = [[cell(value) for value in each.values()] for each in found]
        heads = ["Name", "Address", "Namespace", "Has Token", "Default"]
        call.out(table(heads, rows) if rows else "No server has a name; see `conclave servers add -h`")
    _warn_of_variables(call)
    return EXIT_OK


@command(
    "servers use [options] [NAME]",
    Flag("none", "Have no default server.", Kind.BOOLEAN),
    arguments=(0, 1),
    is_http=False,
)
def use(call: Call) -> int:
    """Make a named server the default.

    It applies in all shells, unless -server, -address or CONCLAVE_SERVER chooses another one. If VAULT_ADDR names another
    server, a command at a terminal fails; in a script, it uses VAULT_ADDR and warns.

        $ conclave servers use staging
    """
    name = call.argument(0)
    wants_none = call.flags.boolean("none")
    if (name and wants_none) or not (name or wants_none):
        raise UsageError("Give either the name of a server or -none")
    if name:
        check_server_name(call.environment, name)
    NamedServers(call.environment).set_default(name)
    call.out(f'Success! The default server is "{name}".' if name else "Success! There is no default server.")
    _warn_of_variables(call)
    return EXIT_OK


@command("servers remove NAME", arguments=(1, 1), is_http=False)
def remove(call: Call) -> int:
    """Forget a named server and its token.

    The token stays valid; `conclave token revoke -server=NAME -self` revokes it first.
    """
    servers = NamedServers(call.environment)
    name = call.argument(0)
    check_server_name(call.environment, name)
    TokenStore(call.environment, _settings(call, name)).erase()
    if servers.default() == name:
        servers.set_default("")
    shutil.rmtree(servers.directory(name))
    call.out(f'Success! Removed the server "{name}".')
    return EXIT_OK


def _settings(call: Call, name: str) -> Settings:
    """Return the settings that find a server's token. A damaged server can still be listed, replaced and removed."""
    try:
        flags = NamedServers(call.environment).read(name)
    except TextError as error:
        call.warn(f"Warning: {error}")
        flags = {}
    return Settings(str(flags.get("address", "")), namespace=str(flags.get("namespace", "")).strip("/"), server=name)


def _warn_of_variables(call: Call) -> None:
    # Warn if this shell's environment variables override the default server, or contradict the chosen one.
    environment = call.environment
    default = NamedServers(call.environment).default()
    chosen = environment.get(SERVER_VARIABLE)
    if default and chosen and chosen != default:
        call.warn(f"Warning: the default server is not used in this shell until you run: unset {SERVER_VARIABLE}")
        return
    try:  # Choose the server as a command without flags would, to see whether that fails.
        chosen_server(parse_flags(HTTP_FLAGS, [], environment).values, environment, call.warn)
    except (CommandError, TextError) as error:
        call.warn(f"Warning: commands stop in this shell. {error}")

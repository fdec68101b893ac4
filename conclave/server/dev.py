"""Development mode: one initialised, unsealed node in memory, with a key/value engine at secret/.

It uses the same requests as an operator, without shortcuts into the core. For experiments on a local machine only: the root
token is printed, and all data is lost when the process exits.

The steps, in order: `prepared` creates certificates, and `dev_config` returns the configuration. Once the node runs,
`prepare` initialises it. Then `notice` returns the text for the terminal, and `store` saves the root token.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.api.handler import Handler, outcome_of
from conclave.client.errors import CommandError
from conclave.client.settings import Settings
from conclave.config.schema import InmemStorage, Listener, ServerConfig
from conclave.config.values import PORT_MAX
from conclave.crypto.primitives import new_uuid
from conclave.formats.text import TextError
from conclave.sdk.engine import Operation, Request, Response
from conclave.server.options import DEV_LISTEN_ADDRESS, DevOptions, StartFailed
lazy from conclave.client.stored_token import TokenStore
lazy from conclave.server.dev_certificates import AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, certificates

EVERYWHERE: Final = ("", "0.0.0.0", "::")  # noqa: S104  (compared with, not bound to)


class DevVault(Struct, frozen=True):
    """The credentials that `prepare` has created."""

    unseal_key: str
    root_token: str


class DevFailed(StartFailed):
    """Development mode could not be prepared; the message says which step failed."""


@contextlib.contextmanager
def prepared(options: DevOptions) -> Iterator[DevOptions]:
    """Create the certificates for development mode, if needed, and yield the options with their directory.

    Raises:
        DevFailed: they cannot be created.
    """
    if not options.has_tls:
        yield options
        return
    host = options.listen_address.rpartition(":")[0].strip("[]")
    names = options.tls_names if host in EVERYWHERE else (host, *options.tls_names)
    with contextlib.ExitStack() as stack:
        try:
            directory = stack.enter_context(certificates(options.tls_directory, names))
        except (OSError, ValueError) as error:
            raise DevFailed(f"the certificates cannot be created: {error}") from error
        yield options._replace(tls_directory=str(directory))


def dev_config(options: DevOptions) -> ServerConfig:
    """Return the configuration of development mode.

    Raises:
        DevFailed: the address is invalid.
    """
    port = options.listen_address.rpartition(":")[2]
    if not (port.isdecimal() and int(port) <= PORT_MAX):
        raise DevFailed(f"-dev-listen-address: {options.listen_address!r} is not an address like {DEV_LISTEN_ADDRESS}")
    directory = Path(options.tls_directory)
    listener = Listener(
        address=options.listen_address,
        tls_disable=not options.has_tls,
        tls_cert_file=str(directory / CERTIFICATE_FILE) if options.has_tls else "",
        tls_key_file=str(directory / KEY_FILE) if options.has_tls else "",
    )
    return ServerConfig(storage=InmemStorage(), listener=(listener,), ui=True, unsafe_allow_api_audit_creation=True)


async def prepare(vault: Handler, options: DevOptions) -> DevVault:
    """Initialise and unseal a new node, and mount the usual engine.

    Raises:
        DevFailed: one of the requests was rejected.
    """
    created = await _send(vault, "sys/init", {"secret_shares": 1, "secret_threshold": 1})
    key = created["keys_base64"][0]
    token = created["root_token"]
    await _send(vault, "sys/unseal", {"key": key})
    if options.root_token_id:  # The generated root token creates one with the chosen id, and then revokes itself.
        wanted = {"id": options.root_token_id, "policies": ["root"], "no_parent": True, "display_name": "root"}
        await _send(vault, "auth/token/create", wanted, token)
        await _send(vault, "auth/token/revoke-self", {}, token)
        token = options.root_token_id
    if options.kv_version:
        version = {"version": str(options.kv_version)}
        mount = {"type": "kv", "options": version, "description": "key/value secret storage"}
        await _send(vault, "sys/mounts/secret", mount, token)
    return DevVault(key, token)


def store(created: DevVault, options: DevOptions, api_address: str) -> str:
    """Write the root token to the places where the command line and other programs look for it; return errors as a note."""
    writes: list[Callable[[], None]] = []
    if options.stores_token:
        writes.append(lambda: TokenStore(os.environ, Settings(api_address)).write(created.root_token))
    if options.cluster_file:
        authority = str(Path(options.tls_directory) / AUTHORITY_FILE) if options.has_tls else ""
        cluster = {"nodes": [{"api_address": api_address}], "ca_cert_path": authority, "root_token": created.root_token}
        writes.append(lambda: _write_private(options.cluster_file, msgspec.json.encode(cluster).decode()))
    failed = []
    for write in writes:
        try:
            write()
        except (OSError, CommandError, TextError) as error:
            failed.append(f"The root token was not stored: {error}\n")
    return "".join(failed)


def _write_private(file: str, content: str) -> None:
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w") as opened:
        os.fchmod(descriptor, 0o600)  # The mode in `os.open` applies only to a new file.
        opened.write(content)


def notice(created: DevVault, options: DevOptions, api_address: str) -> str:
    """Return the message for the start of development mode."""
    file = str(Path(options.tls_directory) / AUTHORITY_FILE).replace("'", r"'\''")  # for a shell's single quotes
    authority = f"\n    export VAULT_CACERT='{file}'" if options.has_tls else ""
    engine = f"A kv-v{options.kv_version} engine is mounted at secret/.\n" if options.kv_version else ""
    return f"""\
WARNING: development mode. This node is unsealed and keeps everything in memory, and its root token is on your
screen. Never use it in production.

In another shell:

    export VAULT_ADDR='{api_address}'{authority}

Unseal Key: {created.unseal_key}
Root Token: {created.root_token}

{engine}"""


async def _send(vault: Handler, path: str, body: dict[str, Any], token: str = "") -> Any:
    request = Request(
        id=new_uuid(os.urandom),
        operation=Operation.UPDATE,
        path=path,
        token=token,
        body=msgspec.json.encode(body),
        remote_address="127.0.0.1",
    )
    outcome = await outcome_of(vault, request)
    if not isinstance(outcome, Response):
        raise DevFailed(f"{path}: {'; '.join(outcome.messages) or type(outcome).__name__}")
    return outcome.data

"""`operator import -from`: connects to the source, and prints the report. The work is in `migration/live/`.

The *source* is the running server that -from names, and the *target* is the Conclave cluster at the command's usual address.
The credentials for one must never reach the other. So the source's client is built only from its own flags, and gets neither
the target's token, nor its headers or certificate. Neither client follows a redirect, which could lead to the other server.
"""

from contextlib import closing
from typing import Final

from conclave.cli import reading
from conclave.cli.command import Call, doing
from conclave.cli.importing.import_report import show_report
from conclave.cli.settings import bulk_settings
from conclave.client.api import Client
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, Rejected, ServerError, UsageError
from conclave.client.settings import Settings
from conclave.copying.remote import Remote
from conclave.formats.text import clean_value, variable
from conclave.migration.live.objects import Copier
from conclave.migration.live.run import copy_server, use_plugins
from conclave.migration.progress import Progress
from conclave.plugins import PluginError

TOKEN_VARIABLE: Final = "CONCLAVE_FROM_TOKEN"  # noqa: S105  (no token: a name)


def import_from_server(call: Call) -> int:
    """Copy from the server at -from, and return the exit code."""
    target = bulk_settings(call.client.settings)._replace(are_redirects_followed=False)
    source = _source_settings(call, target)
    _check_servers_differ(source, target)
    source = source._replace(token=_source_token(call))
    _use_plugins(call)
    is_dry_run = call.flags.boolean("dry-run")
    with (
        closing(Remote(source, is_read_only=True)) as old,
        closing(Remote(target, is_read_only=is_dry_run)) as new,
        closing(Progress(call.stderr)) as progress,
    ):
        for label, remote in (("source", old), ("target", new)):
            with doing(f"Error reading the mounts of the {label}"):
                _check_access(remote)
        copier = Copier(old, new, progress.show, is_dry_run=is_dry_run)
        with doing("Error copying; run the command again to continue"):
            copy_server(copier)
    heading = "Dry run: nothing is changed. The target may still reject some objects." if is_dry_run else "Copied:"
    show_report(call, copier.report.describe(), heading)
    return EXIT_SERVER if copier.has_failed else EXIT_OK


def _use_plugins(call: Call) -> None:
    """The declarations of a plugin say what is copied, so this process needs the plugin, too."""
    _, names = variable(call.environment, "BAO_PLUGINS", "VAULT_PLUGINS")
    cleaned = [clean_value(name) for name in names.split(",")]
    try:
        use_plugins([name for name in cleaned if name])
    except PluginError as error:
        raise UsageError(str(error)) from None


def _source_settings(call: Call, target: Settings) -> Settings:
    address = clean_value(call.flags.text("from"))
    namespace = clean_value(call.flags.text("from-namespace")).strip("/ ")
    if not address.startswith(("https://", "http://", "unix://")):
        raise UsageError("-from must be an address such as https://vault.example.com:8200")
    return Settings(
        address=address,
        namespace=f"{namespace}/" if namespace else "",
        ca_cert=call.flags.text("from-ca-cert"),
        client_cert=call.flags.text("from-client-cert"),
        client_key=call.flags.text("from-client-key"),
        tls_server_name=call.flags.text("from-tls-server-name"),
        are_redirects_followed=False,
        timeout_seconds=target.timeout_seconds,
        proxy_variables=target.proxy_variables,
    )


def _source_token(call: Call) -> str:
    if name := call.flags.text("from-token-file"):
        token = clean_value(reading.text(name, call.stdin))
    else:
        _, token = variable(call.environment, TOKEN_VARIABLE)
        if not token and call.stdin.isatty():
            token = call.prompt_hidden("Token of the source (will be hidden): ")
    if not token:
        raise CommandError(f"The source's token is missing; use -from-token-file or {TOKEN_VARIABLE}")
    return token


def _check_servers_differ(source: Settings, target: Settings) -> None:
    """Compare the clusters' ids without a token; VAULT_ADDR often still names the old server."""
    ids = []
    for label, settings in (("source", source), ("target", target)):
        with doing(f"Error reaching the {label}"):
            try:
                client = Client(settings._replace(token="", namespace=""))
                ids.append(client.fetch("GET", "sys/seal-status").get("cluster_id"))
            except Rejected:  # A hosted server may hide this path.
                ids.append(None)
    source_id, target_id = ids
    has_same_address = source.address.rstrip("/") == target.address.rstrip("/")
    has_same_id = bool(source_id) and source_id == target_id
    if has_same_address or has_same_id:
        raise UsageError("-from names the target itself; -address or VAULT_ADDR must name the Conclave cluster")


def _check_access(remote: Remote) -> None:
    if remote.fields("sys/mounts") is None:
        raise ServerError("it has no such namespace, or not Vault's API")

"""The steps of `operator import SNAPSHOT`, with its prompts. `conclave/migration/` does the work.

The command decrypts a snapshot of Vault or OpenBao, the *old server*, and sends its records to a Conclave cluster. That needs
the old server's key shares or its automatic seal, and the key shares of each namespace with its own seal. Several people may
have to enter those shares. So everything that can fail without the shares is checked first.
"""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from conclave.cli.command import Call, doing
from conclave.cli.importing.import_report import show_report
from conclave.cli.share_prompts import prompt_shares
from conclave.cli.snapshot_files import reading
from conclave.client.errors import EXIT_INTERRUPTED, EXIT_OK, CommandError, ServerError, UsageError
from conclave.formats.text import clean_value, printable
from conclave.migration.archive import Archive, open_archive
from conclave.migration.errors import Unreadable
from conclave.migration.keys import Seal, SealConfig
from conclave.migration.progress import Progress
from conclave.migration.shares import ShareSeal, read_shares
from conclave.migration.snapshot import Snapshot
from conclave.migration.transfer import UNCHANGED, UNKNOWN_OUTCOME, Imported, Transfer
from conclave.telemetry.runtime import share_interpreter
lazy from conclave.migration.seals import AutomaticSeal, read_seal_blocks

FAILURE: Final = "Error importing"


def run_import(call: Call) -> int:
    """Run the import or the dry run, and print its report."""
    keys = _OldKeys(call)
    if call.format not in ("table", "json", "yaml"):
        raise UsageError(f"This command does not support the -format={call.format} option.")
    if call.client.settings.namespace.strip("/") not in ("", "root"):
        raise UsageError("A snapshot is imported into the root namespace; remove -namespace, or its variable.")
    share_interpreter()  # A thread unpacks the file, so let threads take turns more often.
    transfer = Transfer(call.client, call.stderr, is_dry=call.flags.boolean("dry-run"))
    try:
        with doing(FAILURE):
            heading, report = _import(call, keys, transfer)
    except Unreadable as error:
        raise CommandError(f"{FAILURE} {printable(call.argument(0))}: {error}") from None
    except KeyboardInterrupt:
        call.warn(f"Interrupted. {UNKNOWN_OUTCOME if transfer.may_have_changed else UNCHANGED}")
        return EXIT_INTERRUPTED
    show_report(call, report, heading)
    return EXIT_OK


def _import(call: Call, keys: _OldKeys, transfer: Transfer) -> tuple[str, dict[str, Any]]:
    """Run the import, and return the heading of the report, and the report.

    A cluster imports only one snapshot; `imported` describes an earlier import, if there was one. Repeating that import
    returns its report, and any other snapshot is rejected. A snapshot is identified by its Raft index and its cluster's id.
    The indexes are compared first, because that needs no key shares.
    """
    with reading(call, call.argument(0)) as file, open_archive(file) as archive:
        imported = transfer.check_server().imported
        keys.read_files()
        snapshot = _checked(call, archive)
        if imported and imported.index != archive.index:
            raise _second_import(imported)
        snapshot.unseal(keys.seal(snapshot.seal_config))
        if imported:
            if not imported.is_of(snapshot.header):
                raise _second_import(imported)
            repeated = f"This snapshot was already imported at {printable(imported.time)}. {UNCHANGED}"
            if call.format != "table":
                call.warn(repeated)
            return f"{repeated} The report of that import:", imported.report
        keys.open_namespaces(snapshot)
        report = transfer.send(snapshot, archive)
    if call.flags.boolean("dry-run"):
        return f"Dry run. {UNCHANGED} The report of an import would be:", report
    return "Success! Imported the snapshot.", report


def _second_import(imported: Imported) -> ServerError:
    # The server would reject a second snapshot, too, but only after the shares were entered and the records sent.
    return ServerError(
        f"this cluster has already imported another snapshot, at {printable(imported.time)}; "
        "use a new cluster, or restore a snapshot of this one from before that import"
    )


def _checked(call: Call, archive: Archive) -> Snapshot:
    """Return the archive's snapshot. Its constructor checks the file, which needs no keys."""
    with closing(Progress(call.stderr)) as progress:
        return Snapshot(
            archive, lambda: progress.show("Checking the snapshot", archive.position_bytes, archive.size_bytes)
        )


class _OldKeys:
    """The keys of the old server, from the files that the flags name, or from prompts."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._shares_file = call.flags.text("unseal-keys-file")
        self._seal_file = call.flags.text("seal-config")
        self._namespace_files = {
            _namespace_path(path): file for path, file in call.flags.pairs("namespace-keys-file").items()
        }
        self._skipped = {_namespace_path(path) for path in call.flags.strings("skip-namespace")}
        self._shares: dict[str, list[bytes]] = {}  # by the path of the namespace; "" is the old server itself

    def read_files(self) -> None:
        """Read the files with key shares. Call it before `seal` and `open_namespaces`."""
        files = dict(self._namespace_files)
        if self._shares_file:
            files[""] = self._shares_file
        self._shares = {path: read_shares(Path(file).expanduser()) for path, file in files.items()}

    def seal(self, config: SealConfig) -> Seal:
        """Return the seal that opens a snapshot with this configuration. It may prompt for key shares."""
        if config.has_shares:
            if self._seal_file and not self._shares_file:
                raise Unreadable("the snapshot has key shares, not an automatic seal; remove -seal-config")
            return ShareSeal(self._shares_of("", config.threshold), config.threshold)

        if not self._seal_file:
            # Without any blocks, this raises `Unreadable`, with advice for the seal's type.
            return AutomaticSeal(config.type, configured=())
        blocks, warnings = read_seal_blocks(Path(self._seal_file).expanduser(), self._call.environment)
        for warning in warnings:
            self._call.warn(f"WARNING! {warning}")
        return AutomaticSeal(config.type, blocks)

    def open_namespaces(self, snapshot: Snapshot) -> None:
        """Open the snapshot's namespaces, and reject a flag that names one that does not exist.

        Namespaces below a skipped one are not read, so a flag may name any path there.
        """
        found = snapshot.open_namespaces(self._shares_of, self._skipped)
        below_skipped = tuple(self._skipped & found)
        for path in sorted((self._skipped | self._namespace_files.keys()) - found):
            if not path.startswith(below_skipped):
                raise Unreadable(f"the snapshot has no namespace {path}")

    def _shares_of(self, namespace: str, threshold: int) -> Sequence[bytes]:
        if namespace in self._shares:
            return self._shares[namespace]
        path = printable(namespace)
        if self._call.can_prompt:
            return prompt_shares(self._call, f"namespace {path}" if path else "the old server", threshold)
        if path:
            raise Unreadable(
                f"namespace {path} has its own seal; pass {threshold} of its key shares with "
                f"-namespace-keys-file={path}=FILE, or leave it out with -skip-namespace={path}"
            )
        raise Unreadable(
            f"the snapshot needs {threshold} key shares, and there is no terminal for a prompt; "
            "pass them with -unseal-keys-file=FILE"
        )


def _namespace_path(text: str) -> str:
    return clean_value(text).strip("/") + "/"

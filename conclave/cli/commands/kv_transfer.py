"""Trees of secrets as files: export and import, with any server that has Vault's API. The work is in `copying/kv/`."""

import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from io import BytesIO
from pathlib import Path
from typing import IO, Final

from conclave.cli.command import FORMAT, Call, command, doing, for_terminal
from conclave.cli.commands.kv_trees import list_findings, tree_settings
from conclave.cli.flags import Flag, Kind
from conclave.cli.importing.import_report import show_report
from conclave.cli.kv_paths import MOUNT, kv_folder, nothing_at
from conclave.cli.reading import STANDARD_INPUT
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, ServerError, UsageError
from conclave.formats.files import replacing
from conclave.formats.text import TextError, printable
lazy from conclave.copying.kv import export_file
lazy from conclave.copying.kv.inputs import Spool, read_secrets
lazy from conclave.copying.kv.model import Secret
lazy from conclave.copying.kv.reading import read_tree
lazy from conclave.copying.kv.writing import Existing, Writer
lazy from conclave.copying.outcome import Report
lazy from conclave.copying.remote import Remote

_FILE_TYPES: Final = ("export", "env", "kubernetes")
_CONFLICT_REMEDY: Final = "-overwrite adds a version to it; -replace removes it first, with all its versions."


@command("kv export [options] PATH [FILE]", MOUNT, arguments=(0, 2))
def export(call: Call) -> int:
    """Write the secrets at and below a path as JSON, with their versions and metadata.

    The output is not encrypted. FILE has mode 0600, and appears only when it is complete; without FILE, the output goes
    to stdout. The API does not return the data of deleted versions. Secrets that the token may not read are listed, and
    the exit code is then 2.

        $ conclave kv export secret/shop shop.json
        $ conclave kv export -mount=secret | conclave kv import -mount=copy
    """
    settings = tree_settings(call)
    report = Report()
    with doing("Error exporting"), closing(Remote(settings, is_read_only=True)) as remote:
        folder = kv_folder(call)
        # "secret/shop" also means the secret with that very path; "secret/shop/" means only the secrets below it.
        with_itself = bool(folder.key) and not call.argument(0).endswith("/")
        secrets = _counted(read_tree(remote, folder, report, with_itself=with_itself), report)
        with _output(call, call.argument(1)) as file:
            pieces = export_file.encode(secrets, report)
            if file.isatty():  # A stored text must not be able to control the terminal.
                file.writelines(for_terminal(each.decode(), is_json=True).encode() for each in pieces)
            else:
                file.writelines(pieces)
            # The secrets are read while they are written, so only now is their number known. An error within this block
            # keeps an empty export from replacing FILE.
            if not report.counts["secrets"]:
                list_findings(call, report)
                if report.skipped:
                    raise ServerError("no secret could be read")
                raise nothing_at(folder.shown(""))
    list_findings(call, report)
    if count := report.counts["deleted"]:
        call.warn(f"Deleted versions, whose data the API does not return: {count}. Undelete them to export it.")
    missing = len(report.skipped) + report.unlisted_count
    call.warn(f"Secrets exported: {report.counts['secrets']}" + (f"; paths left out: {missing}" if missing else ""))
    return EXIT_SERVER if missing else EXIT_OK


def _counted(secrets: Iterator[Secret], report: Report) -> Iterator[Secret]:
    for secret in secrets:
        deleted_versions = [each for each in secret.versions if each.is_deleted]
        report.counts.update(secrets=1, deleted=len(deleted_versions))  # A `Counter` adds these.
        yield secret


@contextmanager
def _output(call: Call, name: str) -> Iterator[IO[bytes]]:
    """Yield stdout, a pipe or device, or a private file that gets its name after the block."""
    if name in ("", "-"):
        yield call.stdout.buffer
        return
    target = Path(name).expanduser()
    try:
        is_special = target.exists() and not target.is_file()
        with target.open("wb") if is_special else replacing(target.resolve()) as file:
            yield file
    except OSError as error:
        raise CommandError(f"Error writing {name}: {error.strerror}") from error


@command(
    "kv import [options] PATH [FILE]",
    FORMAT,
    MOUNT,
    Flag("by-namespace", "Write a Kubernetes Secret to PATH/NAMESPACE/NAME instead of PATH/NAME.", Kind.BOOLEAN),
    Flag("current-only", "Import only the current data of each secret, without versions and metadata.", Kind.BOOLEAN),
    Flag("dry-run", "Change nothing; report what would be written.", Kind.BOOLEAN),
    Flag(
        "overwrite",
        "If a different secret exists at the path, add the imported current data as its next version.",
        Kind.BOOLEAN,
    ),
    Flag("replace", "If a different secret exists at the path, remove it with all its versions first.", Kind.BOOLEAN),
    Flag("type", "The type of the file: export, env or kubernetes. By default, its content decides."),
    arguments=(0, 2),
)
def import_secrets(call: Call) -> int:
    """Write secrets from the output of `kv export`, a .env file or Kubernetes Secret manifests.

    Without FILE, it reads stdin. Nothing is written unless the whole input is valid. Version numbers are preserved, but
    creation times are new. The report names the keys and metadata that an overwritten secret loses. The command can be
    repeated after an interruption. The exit code is 2 if a secret was not imported.

        $ conclave kv import secret/shop shop.json
        $ conclave kv import -mount=secret shop/web .env
        $ kubectl get secrets -o yaml | conclave kv import secret/cluster
    """
    flags = call.flags
    report = Report()
    is_dry_run = flags.boolean("dry-run")
    is_current_only = flags.boolean("current-only")
    by_namespace = flags.boolean("by-namespace")
    existing = _treatment_of_existing(call)
    if flags.text("type") not in ("", *_FILE_TYPES):
        raise UsageError(f"-type must be one of {', '.join(_FILE_TYPES)}")
    with (
        doing("Error importing"),
        closing(Remote(tree_settings(call))) as remote,
        tempfile.TemporaryFile() as scratch,
    ):
        folder = kv_folder(call, is_change=True)
        with _input(call, call.argument(1)) as (file, source):
            spool = Spool(scratch, source)  # It holds the secrets back until the whole input has proved valid.
            for line, secret in read_secrets(file, source, flags.text("type"), report, by_namespace=by_namespace):
                if not (secret.path or folder.key):
                    raise UsageError(f"{source} has a secret without a name; give it one, as in {folder.mount}/NAME")
                spool.add(line, secret.without_history() if is_current_only else secret)
        writer = Writer(remote, folder, _CONFLICT_REMEDY, existing=existing, is_dry_run=is_dry_run)
        writer.read_config()
        writer.write_all(spool, report)
    done = "Dry run: nothing is changed." if is_dry_run else "Written versions have new creation times and authors."
    show_report(call, report.describe(), f"Import into {printable(folder.shown(''))}. {done}")
    return EXIT_SERVER if report.skipped else EXIT_OK


def _treatment_of_existing(call: Call) -> Existing:
    overwrites = call.flags.boolean("overwrite")
    replaces = call.flags.boolean("replace")
    if overwrites and replaces:
        raise UsageError("-overwrite and -replace exclude each other")
    if overwrites:
        return Existing.OVERWRITE
    return Existing.REPLACE if replaces else Existing.KEEP


@contextmanager
def _input(call: Call, name: str) -> Iterator[tuple[IO[bytes], str]]:
    """Yield a file or stdin, and its name for messages."""
    if name in ("", "-"):
        if not name and call.stdin.isatty():
            raise UsageError('Name a file after the path, or "-" for stdin')
        yield getattr(call.stdin, "buffer", None) or BytesIO(call.stdin.read().encode()), STANDARD_INPUT
        return
    try:
        file = Path(name).expanduser().open("rb")
    except OSError as error:
        raise TextError(name, error.strerror or "it cannot be opened") from error
    with file:
        yield file, name

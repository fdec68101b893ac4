"""Snapshots of the cluster: save, fetch, restore, inspect, verify.

A snapshot is a gzipped tar file with the encrypted state, a manifest and SHA-256 sums. It is first written under a temporary
name, so that an interrupted download never looks like a snapshot.

`fetch` makes a *bundle*: a snapshot from a backup archive, with the *segments* of later writes up to one point in time. The
other commands take a bundle like a snapshot.

There are two checks of a file. `_check` compares only the SHA-256 sums of a plain snapshot. `_verified` reads every record of
a snapshot or a bundle, as a restore does.
"""

import gzip
import hashlib
import tarfile
import zlib
from pathlib import Path
from typing import IO, Any, Final

lazy from msgspec import to_builtins

from conclave.cli.backup import restoring
from conclave.cli.backup.fetching import FILE_PREFIX, ORIGIN, TIME, given_source, wanted_time
from conclave.cli.command import FORMAT, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import record, show_document, show_rows, show_warnings
from conclave.cli.snapshot_files import COPY_BYTES, is_stream, reading, writing
from conclave.cli.table import rows_of, table
from conclave.client.errors import EXIT_OK, CommandError, UsageError
from conclave.formats.documents.json_text import parse_json
from conclave.formats.timestamps import rfc3339
lazy from conclave.storage.archive.offline import Unusable, count_records, is_bundle, verify_snapshot

_MANIFEST: Final = "meta.json"
_SUMS: Final = "SHA256SUMS"
MANIFEST_BYTES_MAX: Final = 1 << 20


@command(
    "operator raft snapshot save [options] FILE",
    FORMAT,
    Flag(
        "salvage",
        "Save the intact records of a corrupt node. The others are lost; a warning gives their number.",
        Kind.BOOLEAN,
    ),
    arguments=(1, 1),
)
def save(call: Call) -> int:
    """Save a snapshot of the cluster's encrypted state.

    FILE is written only after the download is complete and checked. It can be a pipe, or "-" for standard output.

        $ conclave operator raft snapshot save backup.snap
        $ conclave operator raft snapshot save - | gpg -c > backup.gpg
    """
    query = {"salvage": "true"} if call.flags.boolean("salvage") else {}
    with writing(call, call.argument(0)) as file:
        _download(call, file, query)
    return EXIT_OK


def _download(call: Call, file: IO[bytes], query: dict[str, str]) -> None:
    with doing("Error taking the snapshot"):
        show_warnings(call, call.client.download("sys/storage/raft/snapshot", file, query))
    file.flush()
    _check(Path(file.name))


@command(
    "operator raft snapshot fetch [options] URL [FILE]",
    FORMAT,
    TIME,
    FILE_PREFIX,
    arguments=(1, 2),
    is_http=False,
)
def fetch(call: Call) -> int:
    """Make a snapshot file for a point in time from a backup archive, without a server or keys.

    URL is s3://BUCKET/PREFIX or a directory. S3 uses AWS's usual credentials (variables, a profile or a role),
    AWS_REGION, AWS_ENDPOINT_URL and AWS_CA_BUNDLE. The result is saved as the snapshot FILE; "-" is standard output.

    Without FILE, it lists the times that can be fetched. Check that the newest time is recent: if the archive has lost
    its newest objects, there is no error.

        $ conclave operator raft snapshot fetch s3://backups/vault
        $ conclave operator raft snapshot fetch -time=2027-03-01T14:30:00Z s3://backups/vault backup.snap
    """
    source = given_source(call)
    date_ns = wanted_time(call)
    target = call.argument(1)
    if len(call.arguments) == 1:
        if date_ns is not None:
            raise UsageError("-time needs FILE")
        ranges = source.ranges(call)
        if not show_document(call, [{"From": since, "Until": until} for since, until in ranges]):
            call.out(table(["From", "Until"], ranges))
        return EXIT_OK
    with writing(call, target) as file:
        shown = source.fetch(call, file, date_ns)
    if is_stream(target):
        call.warn(f"Fetched the state of {shown['Time']}\nIt needs the keys of {shown[ORIGIN]}")
        return EXIT_OK
    return EXIT_OK if show_document(call, shown) else show_rows(call, rows_of(shown))


@command(
    "operator raft snapshot restore [options] FILE",
    FORMAT,
    Flag(
        "dry-run",
        "Check the snapshot and print the changes that a restore would undo, without changing anything.",
        Kind.BOOLEAN,
    ),
    Flag(
        "force",
        "Allow a snapshot of another cluster, whose key shares or automatic seal are needed afterwards. "
        "With several nodes, each must already have that cluster's automatic seal.",
        Kind.BOOLEAN,
    ),
    YES,
    arguments=(1, 1),
)
def restore(call: Call) -> int:
    """Restore the cluster's state from a snapshot. At a terminal, it asks first.

    Warnings name the changes that the restore undoes, such as revocations of tokens and rotations of credentials.

    A node that is not initialized takes a snapshot of any cluster and storage, without a token or -force. The key shares or
    the automatic seal of the snapshot's cluster then unseal it. FILE can be a pipe, or "-" for standard input.

        $ conclave operator raft snapshot restore backup.snap
    """
    is_dry = call.flags.boolean("dry-run")
    is_forced = call.flags.boolean("force")
    with reading(call, call.argument(0)) as source:
        if is_dry:
            report = restoring.dry_run(call, source, is_forced=is_forced)
        else:  # Scripts expect an ordinary restore to be silent.
            call.confirm_at_terminal("A restore replaces all data on this server with that of the snapshot.")
            report = restoring.restore(call, source, is_forced=is_forced, has_counts=call.stderr.isatty())
    if (report or is_dry) and not show_document(call, report):
        show_warnings(call, report.get("warnings"))
        if is_dry:
            call.out(restoring.DRY_RUN_PASSED)
    return EXIT_OK


@command(
    "operator raft snapshot inspect [options] FILE",
    FORMAT,
    Flag("details", "Also print the number and size of the records in each directory.", Kind.BOOLEAN),
    Flag("depth", "1 prints a row per directory; any other number, a row per record. Implies -details.", Kind.COUNT, 1),
    Flag("filter", "Only records whose hashed name starts with this text, such as a DIRECTORY. Implies -details."),
    arguments=(1, 1),
    is_http=False,
)
def inspect(call: Call) -> int:
    """Check a snapshot's checksums and print its manifest, without a server.

    A snapshot holds encrypted records, grouped in directories like files. Their paths are secret, so -details shows only
    hashes, as DIRECTORY/RECORD in hex. You cannot filter by a path such as secret/. FILE can be a pipe, or "-".

        $ conclave operator raft snapshot inspect backup.snap
    """
    flags = call.flags
    is_implied = any([flags.is_given("depth"), flags.is_given("filter")])
    has_details = flags.boolean("details") if flags.is_given("details") else is_implied
    with reading(call, call.argument(0)) as file:
        manifest = _verified(file, shows_manifest=True) if is_bundle(file) else _check(file)
        details = _details(file, flags.integer("depth"), flags.text("filter")) if has_details else {}
    if show_document(call, manifest | details):
        return EXIT_OK
    show_rows(call, rows_of(manifest))
    if details:
        rows = [[str(value) for value in each.values()] for each in details["StatsKV"]]
        total = ["Total", str(details["TotalCountKV"]), str(details["TotalSizeKV"])]
        call.out("\n" + table(["Key Name", "Count", "Size"], [*rows, total]))
    return EXIT_OK


def _details(file: Path, depth: int, prefix: str) -> dict[str, Any]:
    try:
        counted = count_records(file, is_by_directory=depth == 1, prefix=prefix)
    except Unusable as error:
        raise CommandError(f"{file} is not a valid snapshot: {error}") from error
    return {
        "StatsKV": [record(Name=name, Count=count, Size=size) for name, count, size in counted],
        "TotalCountKV": sum(count for _, count, _ in counted),
        "TotalSizeKV": sum(size for _, _, size in counted),
    }


@command("operator raft snapshot verify [options] FILE", FORMAT, arguments=(1, 1), is_http=False)
def verify(call: Call) -> int:
    """Check every byte of a snapshot as a restore does, without a server.

    It does not check that your cluster's keys can decrypt the snapshot; `snapshot restore -dry-run` does. FILE can be a
    pipe, or "-".

        $ conclave operator raft snapshot verify backup.snap
    """
    with reading(call, call.argument(0)) as file:
        shown = _verified(file)
    return EXIT_OK if show_document(call, shown) else show_rows(call, rows_of(shown))


def _verified(file: Path, *, shows_manifest: bool = False) -> dict[str, Any]:
    # Returns the fields to print.
    try:
        found = verify_snapshot(file)
    except Unusable as error:
        raise CommandError(f"{file} is not a valid snapshot: {error}") from error
    except OSError as error:
        raise CommandError(f"Error opening snapshot file: open {file}: {(error.strerror or '').lower()}") from error
    shown: dict[str, Any] = {"ID": found.meta.snapshot_id}
    if shows_manifest:
        shown = to_builtins(found.meta) | {"Version": found.version}
    shown |= {"Index": found.index, "Term": found.term, "Records": found.count, "Size": found.meta.size}
    if found.segments:  # a bundle, whose manifest describes only the snapshot in it
        shown |= {"Size": file.stat().st_size, "Time": rfc3339(found.date_ns), "Segments": found.segments}
    return shown


def _check(file: Path) -> dict[str, object]:
    """Return the manifest of a snapshot after checking all its checksums.

    Raises:
        CommandError: the file is not a snapshot, or incomplete.
    """
    try:
        with gzip.open(file) as unpacked:
            digests, kept = _members(unpacked)
            while unpacked.read(COPY_BYTES):
                pass  # the end contains gzip's own checksum, which covers everything
        manifest = parse_json(kept[_MANIFEST]) if _MANIFEST in kept else {}
        expected = kept.get(_SUMS, b"").decode()
    except (tarfile.TarError, OSError, EOFError, ValueError, zlib.error) as error:
        raise CommandError(f"{file} is not a snapshot, or incomplete: {error}") from error
    sums = {}
    for line in expected.splitlines():
        if " " not in line:
            continue
        try:
            digest, name = line.split(maxsplit=1)
        except ValueError:
            raise CommandError(f"{file} is corrupt: a line of {_SUMS} lacks its checksum or its name") from None
        sums[name] = digest
    wrong = [name for name, digest in sums.items() if digests.get(name) != digest]
    if wrong or not sums:
        raise CommandError(
            f"{file} is corrupt: the checksums of {', '.join(wrong) or 'its parts'} are wrong or missing"
        )
    return manifest


def _members(unpacked: gzip.GzipFile) -> tuple[dict[str, str], dict[str, bytes]]:
    """Return the digest of each member of a tar, and the content of the manifest and of the sums; both by name.

    No more of a content is kept once it has reached `MANIFEST_BYTES_MAX`.
    """
    digests: dict[str, str] = {}
    kept: dict[str, bytes] = {}
    with tarfile.open(fileobj=unpacked, mode="r|", bufsize=COPY_BYTES) as archive:
        for member in archive:
            content = archive.extractfile(member)
            if content is None:
                continue
            digest = hashlib.sha256()
            while piece := content.read(COPY_BYTES):
                digest.update(piece)
                if member.name in (_MANIFEST, _SUMS) and len(kept.get(member.name, b"")) < MANIFEST_BYTES_MAX:
                    kept[member.name] = kept.get(member.name, b"") + piece
            digests[member.name] = digest.hexdigest()
    return digests, kept

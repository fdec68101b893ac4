"""`operator raft snapshot load` and `unload`, and `recover`.

A *loaded snapshot* is a backup that the active node has opened beside the live state. `recover` copies a secret, a folder or
a mount from it into the live state.
"""

import time
from collections import Counter
from typing import Any, Final

from conclave.cli.backup.fetching import TIME, wanted_time
from conclave.cli.command import OUTPUT_FLAGS, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_secret, show_written
from conclave.cli.snapshot_files import reading
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, ServerError, UsageError
from conclave.client.responses import Secret, secret_of
from conclave.formats.timestamps import rfc3339

POLL_SECONDS: Final = 0.2
_LOADED: Final = "sys/storage/raft/snapshot-load"


@command(
    "operator raft snapshot load [options] [FILE]",
    *OUTPUT_FLAGS,
    Flag("archive", "Load from this archive, as named by `backup status`, instead of a file."),
    TIME._replace(help=f"{TIME.help} It needs -archive."),
    Flag("url", "With -archive: load the archive's full snapshot that has this URL."),
    arguments=(0, 1),
)
def load(call: Call) -> int:
    """Load a snapshot beside the live state, to read and recover from it.

    It waits until the snapshot is ready. The active node keeps it for 72 hours. FILE can be a pipe, or "-".

        $ conclave operator raft snapshot load backup.snap
        $ conclave operator raft snapshot load -archive=hourly -time='10 minutes ago' -field=snapshot_id
    """
    with doing("Error loading the snapshot"):
        status = secret_of(_start_loading(call))
        while status.data and status.data.get("status") == "loading":
            time.sleep(POLL_SECONDS)
            status = secret_of(call.client.fetch("GET", f"{_LOADED}/{status.data['snapshot_id']}"))
        if status.data and status.data.get("status") == "error":
            raise ServerError(status.data["error"])
    return show_secret(call, status)


def _start_loading(call: Call) -> dict[str, Any]:
    archive = call.flags.text("archive")
    choice = {name: call.flags.text(name) for name in ("time", "url") if call.flags.is_given(name)}
    has_one_source = bool(archive) != bool(call.arguments)
    if not has_one_source or (choice and not archive):
        raise UsageError("Give either FILE or -archive; -time and -url need -archive")
    date_ns = wanted_time(call, ServerError)  # A wrong time has the same exit code as if the server rejected it.
    if date_ns is not None:
        choice["time"] = rfc3339(date_ns)
    if archive:
        return call.client.fetch("POST", f"sys/storage/raft/snapshot-auto/snapshot-load/{archive}", choice)
    try:
        with reading(call, call.argument(0)) as source, source.open("rb") as file:
            return call.client.upload(_LOADED, file, source.stat().st_size).json()
    except OSError as error:
        raise CommandError(f"Error opening snapshot file: {call.argument(0)}: {error.strerror}") from error


@command("operator raft snapshot unload [options] ID", *OUTPUT_FLAGS, arguments=(1, 1))
def unload(call: Call) -> int:
    """Unload a snapshot.

    $ conclave operator raft snapshot unload "$ID"
    """
    with doing("Error unloading the snapshot"):
        secret = call.client.delete(f"{_LOADED}/{call.path_argument()}")
    return show_written(call, secret, f"Success! Unloaded the snapshot (if it was loaded): {call.path_argument()}")


@command(
    "recover [options] PATH",
    *OUTPUT_FLAGS,
    Flag("snapshot-id", "The id from `operator raft snapshot load`; required."),
    Flag("from", "The path in the snapshot, if it is not PATH."),
    Flag("recursive", "Recover all secrets below a folder. Secrets created after the snapshot stay.", Kind.BOOLEAN),
    arguments=(1, 1),
)
def recover(call: Call) -> int:
    """Recover a secret, a folder, a policy, a role or a disabled mount from a loaded snapshot.

    It needs the capability "recover" on each path that it writes, and "read" on the source paths of -from. Policies,
    roles and auth methods also need the right to write them.

        $ conclave recover -snapshot-id="$ID" secret/data/app
        $ conclave recover -snapshot-id="$ID" -recursive secret/data/team/
        $ conclave recover -snapshot-id="$ID" sys/mounts/transit
        $ conclave recover -snapshot-id="$ID" sys/policies/acl/app
        $ conclave recover -snapshot-id="$ID" sys/auth/approle
    """
    is_recursive = call.flags.boolean("recursive")
    slash = "/" if is_recursive else ""  # A path that ends in a slash asks the server for a whole folder.
    path = call.path_argument() + slash
    source = call.flags.text("from").strip().strip("/")
    query = {"recover_snapshot_id": call.flags.text("snapshot-id")}
    if not query["recover_snapshot_id"]:
        raise UsageError("-snapshot-id is required")
    if call.flags.is_given("from") and not source:
        raise UsageError("-from is empty")
    if source:
        query["recover_source_path"] = source + slash
    # A mount is often typed with a final slash, but is no folder. A namespace may precede "sys/".
    is_mount = any(f"/sys/{table}/" in f"/{path}" for table in ("mounts", "auth"))
    if call.argument(0).endswith("/") and not (is_recursive or is_mount):
        raise UsageError("A folder needs -recursive")
    with doing(f"Error recovering {path}"):
        secret = _send(call, path, query)
        # One request recovers only a part of a large folder or mount. The response for a folder has the field "next".
        # For a mount, the status is "copying" until a repetition of the same request has finished the copy.
        if secret.data and "next" in secret.data:
            return _finish_folder(call, path, query, secret.data)
        while secret.data and secret.data.get("status") == "copying":
            call.warn(f"{secret.data['records']} records copied")
            secret = _send(call, path, query)
    return show_written(call, secret, f"Success! Data recovered to: {path}")


def _finish_folder(call: Call, path: str, query: dict[str, str], report: dict[str, Any]) -> int:
    """Recover the rest of a folder after the first response, `report`, and print the totals.

    The field "next" is the number of secrets that are done, or "" at the end. The following request passes it as `after`.
    """
    counts: Counter[str] = Counter()
    while True:
        counts.update(
            {name: report[name] for name in ("recovered", "unchanged", "denied")}, failed=len(report["failed"])
        )
        for name, error in report["failed"].items():
            call.warn(f"Error recovering {name}: {error}")
        if not report["next"]:
            break
        call.warn(f"{report['next']} secrets done")
        report = _send(call, path, query | {"after": report["next"]}).data
    if counts["denied"]:
        call.warn(f"Error recovering {path}: permission denied for {counts['denied']} of its secrets")
    show_secret(call, Secret(data=dict(counts)))
    return EXIT_SERVER if counts["denied"] or counts["failed"] else EXIT_OK


def _send(call: Call, path: str, query: dict[str, str]) -> Secret:
    return secret_of(call.client.fetch("PUT", path, params=query))

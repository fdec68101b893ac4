"""`backup enable, status, drill, restore`. Their steps are in `cli/backup/`, and the drill's node in `server/drill/`.

An *archive* is a bucket or a directory to which the cluster backs up continuously: snapshots, and the log entries between
them. A *drill* restores a backup into a temporary node, to test it. Both `drill` and `restore` start with `fetched`, which
puts the archive's state at the chosen time into a temporary file. Its `fault` says why that state may lack later writes.
"""

from pathlib import Path
from typing import Any, Final

lazy from msgspec import to_builtins

from conclave.cli.backup import archives, restoring
from conclave.cli.backup.enabling import NAME, Enabling
from conclave.cli.backup.fetching import SOURCE_FLAGS, Fetched, fetched
from conclave.cli.command import FORMAT, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document, show_warnings
from conclave.cli.table import columns, table
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, ServerError, UsageError
from conclave.formats.retention import format_days
lazy from conclave.cli.share_prompts import prompt_shares
lazy from conclave.migration.errors import Unreadable
lazy from conclave.migration.seals import read_seal_blocks
lazy from conclave.migration.shares import read_shares
lazy from conclave.server.drill import node

_NO_COUNTS: Final = "WARNING! This server is too old to count the changes that are lost, so its report is incomplete."
_API_DEVICES: Final = (
    "These audit devices were enabled through the API, and were not tested: {}\n"
    "A restored node needs their directories or servers, or an audit block with a new name. Without a working device, "
    "it rejects every request."
)


@command(
    "backup enable [options] URL",
    Flag("keep", "How long to keep backups at least, such as 30d or 12h; 7d for a new archive."),
    Flag("name", f'The archive\'s name. By default that of the archive at URL, or "{NAME}".'),
    Flag("endpoint", "Address of a server other than AWS. For a new bucket, AWS_ENDPOINT_URL by default."),
    Flag("region", "The bucket's region. For a new bucket, AWS_REGION by default."),
    Flag(
        "credentials", '"env" stores your AWS_ACCESS_KEY_ID and its secret; with "nodes", each node uses its AWS role.'
    ),
    Flag(
        "append-only",
        "Never delete or overwrite an object; a lifecycle rule of the bucket must expire old ones.",
        Kind.BOOLEAN,
    ),
    Flag("interval", "The time between two full snapshots; by default 1h, or more if -keep exceeds a month."),
    Flag(
        "set",
        "Another field of sys/storage/raft/snapshot-auto/config, such as aws_s3_enable_kms=true. Can be repeated.",
        Kind.PAIRS,
    ),
    YES,
    arguments=(1, 1),
    has_trailing_flags=True,
)
def enable(call: Call) -> int:
    """Back up continuously to a bucket or a directory.

    URL is s3://BUCKET/PREFIX, or a directory that all nodes share. The backups there are called an archive. For a new
    bucket, the cluster stores your AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, if they are set. Run the command again to
    change a setting; it asks before it keeps fewer backups or changes the URL.

        $ conclave backup enable s3://example-backups/vault -keep=7d
    """
    name = Enabling(call).run()
    with doing("The settings are saved"):
        settings = archives.settings_of(call, name)
        found = archives.first_status_of(call, name)
    rows = archives.describe(name, settings, found)
    if "aws_access_key_id" in settings:
        rows.append(["Credentials", settings["aws_access_key_id"] or "those of each node"])
    call.out(columns(rows))
    if settings.get("append_only"):
        # Restoring a time needs the snapshot before it, so the objects must stay for two more intervals.
        age = format_days(archives.keep_seconds_of(settings) + 2 * settings["interval"])
        call.warn(f"Conclave deletes nothing here. Let a lifecycle rule expire only objects that are older than {age}.")
    # An archive is *followed* if it is paused only because this cluster is a DR secondary, which reads it.
    if found["state"] != "running" and not archives.is_followed(call, found):
        raise ServerError(f"The settings are saved, but the archive is {found['state']}: {found['reason']}")
    call.out("\nSuccess! Backups are enabled. Test them with `conclave backup drill`.")
    return EXIT_OK


@command("backup status [options]", FORMAT, Flag("name", "Show only this archive."))
def status(call: Call) -> int:
    """Print the state of each archive, and the times that it can restore.

    The exit code is 2 if there is no archive, or if one is failing, paused or still empty. Past periods without backups
    are listed, but do not change the exit code.

        $ conclave backup status
    """
    chosen = call.flags.text("name")
    settings = {chosen: archives.settings_of(call, chosen)} if chosen else archives.all_settings(call)
    statuses = {name: archives.status_of(call, name) for name in settings}
    _show_statuses(call, settings, statuses)
    if not statuses:
        raise ServerError(archives.NO_ARCHIVE)
    idle = {name: each for name, each in statuses.items() if _is_idle(each)}
    for name, each in idle.items():
        reason = each["reason"] or "it has no snapshot yet"
        call.warn(f'The archive "{name}" is {each["state"]}: {reason}')
    # A DR secondary pauses an archive because it reads it, which is no failure.
    are_all_followed = all(archives.is_followed(call, each) for each in idle.values())
    return EXIT_OK if are_all_followed else EXIT_SERVER


def _show_statuses(call: Call, settings: dict[str, dict[str, Any]], statuses: dict[str, dict[str, Any]]) -> None:
    document = [{"name": name, "settings": settings[name]} | each for name, each in statuses.items()]
    if show_document(call, document):  # It was printed as JSON or YAML.
        return
    tables = [columns(archives.describe(name, settings[name], each)) for name, each in statuses.items()]
    if tables:
        call.out("\n\n".join(tables))


def _is_idle(archive_status: dict[str, Any]) -> bool:
    return archive_status["state"] != "running" or not archive_status["newest_time"]


@command(
    "backup drill [options] [URL]",
    FORMAT,
    *SOURCE_FLAGS,
    Flag("unseal-keys-file", "File or pipe with key shares, one on each line, or the saved output of `operator init`."),
    Flag("seal-config", "File with the cluster's `seal` block, if it unseals automatically."),
    arguments=(0, 1),
    has_trailing_flags=True,
)
def drill(call: Call) -> int:
    """Restore a backup into a temporary node, and report what it has.

    The node runs inside this command, without background work, audit devices or listeners, and is deleted afterwards. It
    needs the key shares or the seal that the cluster had at the backup's time; unless a flag gives them, it prompts for
    shares. The archive is read from this machine, with your AWS credentials. With URL, no server is needed. With neither
    URL nor -time, the drill also fails if the archive is paused or failing, or ends earlier than the cluster reports.

        $ conclave backup drill
        $ conclave backup drill -seal-config=/etc/conclave/conclave.hcl s3://example-backups/vault
    """
    shares_file = call.flags.text("unseal-keys-file")
    seal_file = call.flags.text("seal-config")
    given: list[bytes] = []
    if shares_file:
        path = Path("/dev/stdin" if shares_file == "-" else shares_file)
        given = read_shares(path.expanduser())
    try:
        seals, warnings = read_seal_blocks(Path(seal_file).expanduser(), call.environment) if seal_file else ((), [])
    except Unreadable as error:
        raise CommandError(f"Error reading -seal-config: {error}") from None
    for warning in warnings:
        call.warn(f"WARNING! {warning}")

    # `node.drill` calls this within the `with` block below, so `backup` is set by then.
    def shares(threshold: int) -> list[bytes]:
        if not (given or call.can_prompt):
            raise UsageError(f"The backup needs {threshold} of its key shares; use a terminal, or -unseal-keys-file")
        return given or prompt_shares(call, backup.origin, threshold)

    with fetched(call) as backup:
        try:
            contents = node.drill(backup.file, backup.file.with_name("node"), seals, shares)
        except node.DrillFailed as error:
            raise ServerError(
                f"The drill failed: {error}\nThis is the state of {backup.origin} at {backup.time}."
            ) from None
    report = {"url": backup.url, "time": backup.time, "fault": backup.fault} | to_builtins(contents)
    if not show_document(call, report):
        _show_drill(call, report)
    if backup.fault:
        raise ServerError(f"The backup is intact, but may lack later writes.\n{backup.fault}")
    return EXIT_OK


def _show_drill(call: Call, report: dict[str, Any]) -> None:
    titles = {"url": "URL", "time": "Time", "cluster_name": "Cluster", "records": "Records", "policies": "Policies"}
    call.out(columns([[title, str(report[key])] for key, title in titles.items()]))
    rows = []
    for mount in report["mounts"]:
        # The columns are the fields of `MountContents`, in their order.
        cells = ["" if value is None else str(value) for value in mount.values()]
        rows.append(cells)
    if rows:
        call.out("\n" + table(["Mount", "Type", "Records", "Secrets"], rows))
    sealed = ", ".join(report["sealed_namespaces"])
    if sealed:
        call.warn(f"These namespaces need key shares of their own, and were not opened: {sealed}")
    devices = [f"{each['path']} ({each['type']} {each['destination']})" for each in report["api_audit_devices"]]
    if devices:
        call.warn(_API_DEVICES.format(", ".join(devices)))
    if not report["fault"]:
        call.out("\nSuccess! The backup was restored and unsealed, and all its records are intact.")


@command(
    "backup restore [options] [URL]",
    *SOURCE_FLAGS,
    Flag("dry-run", "Only print the changes that the restore would undo.", Kind.BOOLEAN),
    YES,
    arguments=(0, 1),
    has_trailing_flags=True,
)
def restore(call: Call) -> int:
    """Restore the whole cluster to a point in time, from its backups.

    It prints what would be lost, and asks. To get back one secret, use `conclave recover` instead. The archive is read from
    this machine, with your AWS credentials. With URL, this also restores a lost cluster on a node that is not initialized.

        $ conclave backup restore -time='10 minutes ago'
        $ conclave backup restore s3://example-backups/vault
    """
    is_dry = call.flags.boolean("dry-run")
    is_confirmed = call.flags.boolean("yes")
    with fetched(call) as backup:
        call.out(f"Fetched the state of {backup.time} from {backup.url}.")
        call.stdout.flush()
        if backup.fault:
            call.warn(f"WARNING! {backup.fault}")
        with doing("Error checking the server"):
            is_new = not call.client.fetch("GET", "sys/init")["initialized"]
        if is_new and is_dry:
            raise ServerError("A node that is not initialized has no dry run; use `conclave backup drill`")
        shown_warnings = [] if is_new else _preview(call, backup)
        if is_dry:
            call.out(restoring.DRY_RUN_PASSED)
            return EXIT_OK
        if not is_confirmed:
            target = "initializes the node" if is_new else "replaces all data of the cluster"
            call.confirm([f"This {target} with the state of {backup.time}."])
        _replace_state(call, backup, shown_warnings)
    call.out(f"Success! Restored the state of {backup.time}.")
    if is_new:
        call.out(f"Unseal the node with the keys that {backup.origin} had then.")
        call.out("Its archives stay paused until you take them over.")
    return EXIT_OK


def _preview(call: Call, backup: Fetched) -> list[str]:
    """Print the warnings of a dry run, and return them."""
    report = restoring.dry_run(call, backup.file)
    warnings = list(report.get("warnings") or [])
    show_warnings(call, warnings)
    if "differences" not in (report.get("data") or {}):
        call.warn(_NO_COUNTS)
    return warnings


def _replace_state(call: Call, backup: Fetched, shown_warnings: list[str]) -> None:
    """Restore, and print the warnings that the dry run has not shown: they tell what clients have changed since."""
    try:
        report = restoring.restore(call, backup.file, has_counts=True)
    except KeyboardInterrupt:
        call.warn(f"Interrupted. The server may still finish the restore. To repeat it, use -time={backup.time}.")
        raise
    show_warnings(call, [each for each in report.get("warnings") or [] if each not in shown_warnings])

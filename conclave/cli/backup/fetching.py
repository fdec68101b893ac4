"""Fetches the state at one point in time from an archive, as a snapshot file.

An *archive* is a continuous backup in a bucket or directory. It has *bases*, which are full snapshots, and *segments* with
the writes that followed each base. This machine reads the archive itself, with the user's credentials. The cluster is asked
only if the user gives no URL: for the archive's location, and for how far the archive should reach.
"""

import contextlib
import signal
import tempfile
import time
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import IO, Final, NamedTuple

from conclave.cli.backup.archives import NO_ARCHIVE, all_settings, is_followed, settings_of, status_of, url_of
from conclave.cli.command import Call
from conclave.cli.flags import Flag
from conclave.client.errors import CommandError, ServerError, UsageError
from conclave.formats.durations import NANOSECONDS
from conclave.formats.retention import format_days
from conclave.formats.timestamps import parse_moment, parse_rfc3339, rfc3339
lazy from conclave.migration.progress import Progress
lazy from conclave.providers.aws.s3.store import open_bucket
lazy from conclave.storage.archive.offline import Unusable, fetch_file, list_times
lazy from conclave.storage.archive.origin import origin_of_file

TIME: Final = Flag("time", 'The point in time to read: in RFC 3339, or like "10 minutes ago". The newest by default.')
FILE_PREFIX: Final = Flag("file-prefix", "The archive's file_prefix, if the URL has several archives.")
SOURCE_FLAGS: Final = (TIME, Flag("name", "Without URL: the cluster's archive, if it has several."), FILE_PREFIX)
ORIGIN: Final = "Key Shares Of"
"""The label of the row that names the cluster whose key shares open a fetched state."""
USUAL_AGE_SECONDS_MAX: Final = 300
"""If the newest backup is older than this, the user is warned. Even an idle cluster writes a segment each minute."""


def wanted_time(call: Call, rejection: type[CommandError] = UsageError) -> int | None:
    """Return the date of -time; None without that flag."""
    try:
        return parse_moment(call.flags.text("time"), time.time_ns()) if call.flags.is_given("time") else None
    except ValueError as error:
        raise rejection(f"Invalid -time: {error}") from error


class Source(NamedTuple):
    """An archive, with the environment variables for access to it. Only one from the cluster's settings has a `name`."""

    url: str
    file_prefix: str
    environment: Mapping[str, str]
    name: str = ""

    def fetch(self, call: Call, file: IO[bytes], date_ns: int | None) -> dict[str, str | int]:
        """Write the state of a date to `file`, or the newest state for None. Return the rows of a table about it."""
        try:
            with contextlib.closing(Progress(call.stderr)) as progress:
                plan = fetch_file(
                    self.url,
                    file,
                    date_ns=date_ns,
                    file_prefix=self.file_prefix,
                    open_bucket=partial(open_bucket, self.environment),
                    progress=lambda done, total: progress.show("Fetching", done, total),
                )
        except Unusable as error:
            raise ServerError(f"Error fetching the snapshot: {error}") from error
        file.flush()
        origin = origin_of_file(Path(file.name))
        return {"Time": rfc3339(plan.date_ns), "Base": plan.base.name, "Segments": len(plan.numbers), ORIGIN: origin}

    def ranges(self, call: Call) -> list[tuple[str, str]]:
        """Return the first and the last time of each range that can be fetched, oldest first."""
        try:
            times = list_times(
                self.url,
                file_prefix=self.file_prefix,
                open_bucket=partial(open_bucket, self.environment),
                warn=lambda text: call.warn(f"WARNING! In this list, {text}."),
            )
        except Unusable as error:
            raise ServerError(f"Error listing the archive: {error}") from error
        return [(rfc3339(since_ns), rfc3339(until_ns)) for since_ns, until_ns in times.ranges]


class Fetched(NamedTuple):
    """A state of an archive, in a temporary directory.

    Attributes:
        origin: names the cluster whose keys open it.
        fault: why the newest state may lack writes of the cluster; empty for a chosen time.
    """

    file: Path
    url: str
    time: str
    origin: str
    fault: str


@contextlib.contextmanager
def fetched(call: Call) -> Iterator[Fetched]:
    """Yield the state that `SOURCE_FLAGS` and the optional URL name."""
    date_ns = wanted_time(call)
    source = _source(call)
    wants_newest = date_ns is None
    archived_until_ns = 0
    fault = ""
    if source.name and wants_newest:
        archived_until_ns, fault = _archived_until(call, source.name)
    with _temporary_directory() as directory:
        path = directory / "backup.snap"
        try:
            with path.open("wb") as file:
                shown = source.fetch(call, file, date_ns)
        except OSError as error:
            raise CommandError(f"Error writing to {directory.parent}: {error.strerror}; set TMPDIR") from error
        except ServerError as error:
            if not call.arguments:  # The user gave no URL, and may assume that the cluster reads the archive.
                error.args = (f"{error}\nThis command reads {source.url} from this machine, with your credentials.",)
            raise
        found_ns = parse_rfc3339(str(shown["Time"]))
        if found_ns < archived_until_ns:
            fault = (
                f"The cluster has archived its writes until {rfc3339(archived_until_ns)}, but {source.url} ends earlier. "
                "It has lost objects, or this machine reads a copy."
            )
        if wants_newest:
            age_seconds = (time.time_ns() - found_ns) // NANOSECONDS
            if age_seconds > USUAL_AGE_SECONDS_MAX:
                call.warn(f"WARNING! The newest backup is {format_days(age_seconds)} old.")
        yield Fetched(path, source.url, str(shown["Time"]), str(shown[ORIGIN]), fault)


def _archived_until(call: Call, name: str) -> tuple[int, str]:
    """Ask the cluster up to which date it has archived its writes, so that the caller notices an archive that ends earlier.

    Return that date (0 if there is none yet) and "", or 0 and a fault. An unreadable status is only a fault, not an error,
    because a cluster that needs a restore may be unable to report one.
    """
    try:
        status = status_of(call, name)
        # A DR secondary only reads its archive, so there a paused one is no fault.
        if status["state"] != "running" and not is_followed(call, status):
            return 0, f'The archive "{name}" is {status["state"]}: {status["reason"]}'
    except ServerError as error:
        return 0, str(error)
    newest_ns = parse_rfc3339(status["newest_time"]) if status["newest_time"] else 0
    return newest_ns, ""


def given_source(call: Call) -> Source:
    """Return the archive whose URL or directory is the first argument."""
    url = call.argument(0)
    if url and "://" not in url:
        url = Path(url).expanduser().resolve().as_uri()
    return Source(url, call.flags.text("file-prefix"), call.environment)


def _source(call: Call) -> Source:
    name = call.flags.text("name")
    has_url = bool(call.arguments)
    if (has_url and name) or (not has_url and call.flags.text("file-prefix")):
        raise UsageError("Give either URL or -name; -file-prefix needs URL")
    if has_url:
        return given_source(call)
    try:
        archives = {name: settings_of(call, name)} if name else all_settings(call)
    except ServerError as error:
        error.args = (f"{error}\nWithout a working cluster, give the archive's URL.",)
        raise
    if not archives:
        raise ServerError(NO_ARCHIVE)
    if len(archives) > 1:
        raise UsageError(f"This cluster has several archives; choose one with -name: {', '.join(archives)}")
    ((name, settings),) = archives.items()
    endpoint = settings.get("aws_s3_endpoint", "")
    if endpoint and "://" not in endpoint and settings["aws_s3_disable_tls"]:
        endpoint = f"http://{endpoint}"
    known = {"AWS_ENDPOINT_URL_S3": endpoint, "AWS_REGION": settings.get("aws_s3_region", "")}
    environment = {**call.environment, **{key: value for key, value in known.items() if value}}
    return Source(url_of(settings), settings["file_prefix"], environment, name)


@contextlib.contextmanager
def _temporary_directory() -> Iterator[Path]:
    """Yield a private directory. SIGTERM and a closed terminal act like Ctrl-C, and no signal interrupts the removal."""
    before = {each: signal.getsignal(each) for each in signal.Signals if each.name in ("SIGINT", "SIGTERM", "SIGHUP")}
    with contextlib.ExitStack() as stack:
        for number, handler in before.items():
            stack.callback(signal.signal, number, handler)
            if handler is not signal.SIG_IGN:
                signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
        # SIGINT itself gets Python's default handler. Only then does `asyncio.run` cancel its task cleanly at that signal.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="conclave-backup-"))
        # The stack unwinds in reverse: SIGINT is ignored, the directory is removed, and the former handlers are restored.
        stack.callback(signal.signal, signal.SIGINT, signal.SIG_IGN)
        yield Path(directory)

"""`debug`: collects diagnostic data of a node over some time, in one file for support.

The data contains no secrets: settings are sanitized, metrics contain no paths, and of requests in progress only the mount is
kept. Data that the token may not read is left out, and listed in `index.json`.

A *target* is one kind of data that `-target` selects, such as `host`. Each target becomes one file of the *bundle*, the
archive or directory that the command writes. The file of `log` has the server's log lines. The other files list *samples*:
the responses to the target's requests, each with its time.
"""

import io
import os
import tarfile
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import conclave
from conclave.cli.command import Call, command
from conclave.cli.commands.monitor import LOG_FORMAT
from conclave.cli.flags import Flag, Kind
from conclave.client.api import Client
from conclave.client.connection import Exchange
from conclave.client.errors import EXIT_OK, CommandError, ServerError, UsageError
from conclave.formats.documents.json_text import pretty_json
from conclave.formats.durations import NANOSECONDS, parse_strict_duration_ns

LOG_BYTES_MAX: Final = 64 << 20
"""Limit of the collected log."""
_INTERVAL_SECONDS_MIN: Final = 1.0
_Paths = Mapping[str, tuple[str, ...]]
"""The requests for each target."""
_ONCE: Final[_Paths] = {"config": ("sys/config/state/sanitized",), "members": ("sys/storage/raft/configuration",)}
_REPEATED: Final[_Paths] = {
    "host": ("sys/host-info",),
    "requests": ("sys/in-flight-req",),
    "server-status": (
        # With this query, a node that is not active also responds with the status 200, so that its response is kept.
        "sys/health?standbyok=true&sealedcode=200&uninitcode=200&haunhealthycode=200&drsecondarycode=200",
        "sys/seal-status",
        "sys/leader",
    ),
}
_METRICS: Final[_Paths] = {"metrics": ("sys/metrics",)}
TARGETS: Final = (*_ONCE, *_REPEATED, "metrics", "log")
_FILES: Final = {"server-status": "server_status"}
"""The targets whose file has another name than the target."""


@command(
    "debug [options]",
    Flag("compress", "Write a .tar.gz file; -compress=false writes a directory.", Kind.BOOLEAN, default=True),
    Flag("duration", "Duration of the collection.", Kind.DURATION, default=parse_strict_duration_ns("2m")),
    Flag(
        "interval",
        "Time between two samples of host, requests and server-status.",
        Kind.DURATION,
        default=parse_strict_duration_ns("30s"),
    ),
    Flag(
        "metrics-interval",
        "Time between two samples of the metrics.",
        Kind.DURATION,
        default=parse_strict_duration_ns("10s"),
    ),
    LOG_FORMAT,
    Flag("output", "Output path; by default, a name with the time."),
    Flag("target", f"What to collect: {', '.join(TARGETS)}. Can be repeated; by default, everything.", Kind.STRINGS),
)
def debug(call: Call) -> int:
    """Collect diagnostic data of a node, without secrets, into one file.

    $ conclave debug -duration=30s -output=node-1
    """
    targets = call.flags.strings("target") or list(TARGETS)
    unknown = sorted(set(targets) - set(TARGETS))
    if unknown:
        raise UsageError(f"Unknown targets: {', '.join(unknown)}; valid targets are {', '.join(TARGETS)}")
    name = call.flags.text("output") or time.strftime("conclave-debug-%Y-%m-%dT%H-%M-%SZ", time.gmtime())
    is_packed = call.flags.boolean("compress")
    output = Path(f"{name.removesuffix('.tar.gz')}.tar.gz" if is_packed else name)
    if output.exists():
        raise CommandError(f"{output} exists; choose another path with -output")
    call.warn(f"Collecting {', '.join(targets)} for {call.flags.integer('duration') / NANOSECONDS:g} s ...")
    bundle = _Collector(call, targets).collect()
    try:
        if is_packed:
            _write_archive(output, bundle)
        else:
            _write_directory(output, bundle)
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}") from error
    call.out(f"Success! Bundle written to: {output}")
    return EXIT_OK


class _Schedule:
    """Requests that are repeated. `due_seconds` is the time of their next sample, by the monotonic clock."""

    def __init__(self, paths: _Paths, interval_seconds: float, due_seconds: float) -> None:
        self.paths = paths
        self.interval_seconds = interval_seconds
        self.due_seconds = due_seconds


class _Collector:
    def __init__(self, call: Call, targets: list[str]) -> None:
        self._client: Client = call.client.without_approvals()
        self._flags = call.flags
        self._targets = targets
        self._samples: dict[str, list[dict[str, Any]]] = {}
        self._errors: dict[str, str] = {}
        self._mounts: frozenset[str] = frozenset()

    def collect(self) -> dict[str, bytes]:
        """Return the files of the bundle by name."""
        began_at = time.time()
        log = _Log(self._client, self._flags.text("log-format")) if "log" in self._targets else None
        try:
            if "requests" in self._targets:
                self._mounts = self._find_mounts()
            self._sample(_ONCE)
            self._repeat()
        finally:
            if log is not None:
                log.stop()
        files = {f"{_FILES.get(name, name)}.json": _json(samples) for name, samples in self._samples.items()}
        if log is not None:
            files["conclave.log"] = log.content()
            if log.error:
                self._errors["log: sys/monitor"] = log.error
        index = {
            "client_version": conclave.__version__,
            "duration_seconds": self._flags.integer("duration") / NANOSECONDS,
            "errors": [{"target": name, "error": text} for name, text in sorted(self._errors.items())],
            "files": sorted(files),
            "targets": self._targets,
            "timestamp": _moment(began_at),
            "vault_address": self._client.settings.address,
            "version": 1,
        }
        return files | {"index.json": _json(index)}

    def _repeat(self) -> None:
        """Repeat the periodic requests until the time is over."""
        begin = time.monotonic()
        end = begin + self._flags.integer("duration") / NANOSECONDS
        schedules = [
            _Schedule(_REPEATED, self._interval_seconds("interval"), due_seconds=begin),
            _Schedule(_METRICS, self._interval_seconds("metrics-interval"), due_seconds=begin),
        ]
        while True:
            earliest = min(schedules, key=lambda each: each.due_seconds)
            if earliest.due_seconds > end:
                break
            _sleep_until(earliest.due_seconds)
            self._sample(earliest.paths)
            earliest.due_seconds += earliest.interval_seconds
        _sleep_until(end)

    def _interval_seconds(self, flag: str) -> float:
        return max(self._flags.integer(flag) / NANOSECONDS, _INTERVAL_SECONDS_MIN)

    def _sample(self, paths: _Paths) -> None:
        for target in self._targets:
            for path in paths.get(target, ()):
                self._collect_sample(target, path)

    def _collect_sample(self, target: str, path: str) -> None:
        place, _, query = path.partition("?")
        params = dict(part.split("=") for part in query.split("&")) if query else None
        try:
            response = self._client.fetch("GET", place, params=params)
        except ServerError as error:
            self._errors.setdefault(f"{target}: {place}", str(error))
            return
        if target == "requests":
            response = {name: _without_path(each, self._mounts) for name, each in response.items()}
        sample = {"timestamp": _moment(time.time()), "path": place, "answer": response.get("data") or response}
        self._samples.setdefault(target, []).append(sample)

    def _find_mounts(self) -> frozenset[str]:
        """Return the paths of all mounts that the token can see."""
        try:
            found = self._client.fetch("GET", "sys/internal/ui/mounts").get("data") or {}
        except ServerError:
            return frozenset()
        engines = found.get("secret") or {}
        auth_methods = [f"auth/{name}" for name in found.get("auth") or {}]
        return frozenset([*engines, *auth_methods])


def _sleep_until(monotonic_seconds: float) -> None:
    time.sleep(max(0.0, monotonic_seconds - time.monotonic()))


def _without_path(request: Any, mounts: frozenset[str]) -> Any:
    """Return a request in progress with only its mount, because the path may contain the name of a secret or a user."""
    if not isinstance(request, dict) or "request_path" not in request:
        return request
    parts = str(request["request_path"]).removeprefix("/v1/").split("/")
    return {**request, "request_path": f"/v1/{_mount_of(parts, mounts)}"}


def _mount_of(parts: list[str], mounts: frozenset[str]) -> str:
    """Return the longest known mount of a path. Otherwise return its first segment; below auth/ and sys/, the first two."""
    for end in range(len(parts), 0, -1):
        prefix = "/".join(parts[:end]) + "/"
        if prefix in mounts and prefix != "sys/":
            return prefix
    kept = 2 if parts[0] in ("auth", "sys") else 1
    return "/".join(parts[:kept]) + "/"


class _Log:
    """The node's log, read in a thread of its own. `error` says why it is incomplete, if it is."""

    def __init__(self, client: Client, form: str) -> None:
        self._pieces: list[bytes] = []
        self._feed: Exchange | None = None
        self.error = ""
        try:
            wanted = {"log_level": "debug", "log_format": form.lower()}
            self._feed = client.replaced(timeout_seconds=None).feed("sys/monitor", wanted)
        except ServerError as error:
            self.error = str(error)
            return
        self._thread = threading.Thread(target=self._read, args=(self._feed,), daemon=True)
        self._thread.start()

    def _read(self, feed: Exchange) -> None:
        length = 0
        for piece in feed.until_closed():
            length += len(piece)
            if length > LOG_BYTES_MAX:
                self.error = f"the log is cut off after {LOG_BYTES_MAX} bytes"
                return
            self._pieces.append(piece)

    def stop(self) -> None:
        if self._feed is not None:
            self._feed.interrupt()
            self._thread.join()

    def content(self) -> bytes:
        return b"".join(self._pieces)


def _json(value: Any) -> bytes:
    return f"{pretty_json(value)}\n".encode()


def _moment(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def _write_archive(output: Path, files: dict[str, bytes]) -> None:
    directory = output.name.removesuffix(".tar.gz")
    descriptor = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
        for name, content in sorted(files.items()):
            member = tarfile.TarInfo(f"{directory}/{name}")
            member.size = len(content)
            member.mode = 0o600
            member.mtime = int(time.time())
            archive.addfile(member, io.BytesIO(content))


def _write_directory(output: Path, files: dict[str, bytes]) -> None:
    output.mkdir(mode=0o700)
    for name, content in files.items():
        (output / name).write_bytes(content)

"""Reads the settings and the status of a cluster's archives from the routes of `snapshot-auto`, for the `backup` commands.

An *archive* is a continuous backup in a bucket or directory. It has *bases*, which are snapshots, and the log entries that
follow them. In its status, `newest_time` is the latest time that it can restore; it is empty until the first base is written.
"""

import time
from pathlib import Path
from typing import Any, Final

from conclave.cli.command import Call, doing
from conclave.formats.retention import format_days, kept_seconds

CONFIG: Final = "sys/storage/raft/snapshot-auto/config"
STATUS: Final = "sys/storage/raft/snapshot-auto/status"
POLL_SECONDS: Final = 0.5
POLLS_MAX: Final = 120
"""The first base of a large state may take longer than this minute. The operator then checks it with `backup status`."""
NO_ARCHIVE: Final = "This cluster has no archive. Set one up with `conclave backup enable`."


def all_settings(call: Call) -> dict[str, dict[str, Any]]:
    """Return the settings of all archives, by name."""
    with doing("Error listing the archives"):
        listed = call.client.needing_results().replaced(wrap_ttl="").list_names(CONFIG)
    names = (listed.data or {}).get("keys", []) if listed else []
    return {name: settings_of(call, name) for name in names}


def settings_of(call: Call, name: str) -> dict[str, Any]:
    with doing(f'Error reading the archive "{name}"'):
        return _read(call, f"{CONFIG}/{name}")


def status_of(call: Call, name: str) -> dict[str, Any]:
    with doing(f'Error reading the status of the archive "{name}"'):
        return _read(call, f"{STATUS}/{name}")


def first_status_of(call: Call, name: str) -> dict[str, Any]:
    """Wait until an archive has a base or has stopped running, for `POLLS_MAX` polls at most; return its last status."""
    for _ in range(POLLS_MAX):
        status = status_of(call, name)
        if status["newest_time"] or status["state"] != "running":
            break
        time.sleep(POLL_SECONDS)
    return status


def is_followed(call: Call, status: dict[str, Any]) -> bool:
    """Whether an archive is paused only because this cluster is a DR secondary, which reads it. That is no fault."""
    is_candidate = status["state"] == "paused" and "DR secondary" in status["reason"]
    return is_candidate and _read(call, "sys/replication/dr/status")["mode"] == "secondary"


def _read(call: Call, path: str) -> dict[str, Any]:
    # The command needs the data itself, so the response must not be a wrapping token, whatever `-wrap-ttl` says.
    return dict(call.client.needing_results().replaced(wrap_ttl="").fetch("GET", path)["data"])


def url_of(settings: dict[str, Any]) -> str:
    if settings["storage_type"] == "local":
        return Path(settings["path_prefix"]).as_uri()
    return f"s3://{settings['aws_s3_bucket']}/{settings['path_prefix'].strip('/')}".rstrip("/")


def keep_seconds_of(settings: dict[str, Any]) -> int:
    return kept_seconds(settings["interval"], settings["retain"])


def describe(name: str, settings: dict[str, Any], status: dict[str, Any]) -> list[list[str]]:
    """Return the rows of an archive for people."""
    keeps = "everything (append-only)" if settings.get("append_only") else format_days(keep_seconds_of(settings))
    if status["newest_time"]:
        times = f"{status['oldest_time']} to {status['newest_time']}"
    elif status["state"] == "running":
        times = "nothing yet"
    else:
        times = "unknown"
    rows = [["Archive", name], ["URL", url_of(settings)]]
    if settings.get("aws_s3_endpoint"):
        rows.append(["Endpoint", settings["aws_s3_endpoint"]])
    return [
        *rows,
        ["State", status["state"]],
        ["Keeps", f"{keeps}, with a snapshot every {format_days(settings['interval'])}"],
        ["Restores", times if settings["sync_interval"] else f"{times} (snapshots only)"],
        *(["Gap", f"{gap['from']} to {gap['until']}"] for gap in status["gaps"]),
        ["Verified", status["last_verified_time"] or "not yet"],
        *(["Warning", warning] for warning in status.get("warnings", ())),
    ]

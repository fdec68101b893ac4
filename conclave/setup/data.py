"""Tells what a node's data directory holds, and sets aside the cluster of an interrupted `conclave setup`.

If `setup` is interrupted after it has initialised a cluster, but before it has shown the keys, the next run starts again
(`cli/setup/founding.py`). `set_aside` then moves the old data into a subdirectory. `require_unused` checks beforehand that
nobody has used that cluster. `Machine` has the paths of this machine, and `Progress` is what the earlier run has noted.
"""

import gzip
import json
import re
from datetime import datetime
from pathlib import Path
from typing import Final

from conclave.client.errors import CommandError
from conclave.config.schema import RaftStorage, ServerConfig
from conclave.formats.files import sync_directory
from conclave.server.diagnose.storage import read_state
from conclave.setup.machine import Machine
from conclave.setup.progress import Progress
from conclave.storage.errors import StorageError

_ASIDE: Final = "unfinished-setup-"
_OWN_PATHS: Final = re.compile(r"sys/(tls/config|mounts(/secret)?|auth(/userpass)?|policies/acl/admin)")
"""All paths that `setup` itself requests with a token before it shows the keys."""


def entries(machine: Machine) -> list[Path]:
    """Return the node's files in the data directory, without data that was set aside.

    The directory may be a mount point and the home of the server's user, so `lost+found` and dot files do not count either.
    """
    return [each for each in machine.data.glob("*") if not each.name.startswith((_ASIDE, "lost+found", "."))]


def has_cluster(machine: Machine) -> bool:
    """Tell whether the data is that of an initialised cluster, which has a seal. This reads the disk, not the server."""
    try:
        config = ServerConfig(storage=RaftStorage(path=str(machine.data)), listener=())
        return read_state(config).seal is not None
    except (StorageError, ValueError) as error:
        raise CommandError(f"{machine.data} has data that cannot be read: {error}") from error


def require_unused(machine: Machine, progress: Progress) -> None:
    """Raise `CommandError` unless the audit log shows that nobody else has had a token."""
    try:
        logs = machine.logs.glob(machine.audit_log.name + "*")  # including the rotated ones
        # A log without signs of use proves nothing unless the server's configuration names it.
        is_audited = f'"{machine.audit_log}"'.encode() in machine.config_file.read_bytes()
        is_unused = is_audited and not any(_shows_use(log, progress.initialized_at) for log in logs)
    except OSError, EOFError, ValueError, KeyError:
        is_unused = False
    if not is_unused:
        raise CommandError(
            "An earlier setup was interrupted, and its cluster may have been used since. Nothing is changed.\n"
            f"To start again, stop the server, and move the content of {machine.data} away."
        )


def _shows_use(log: Path, since: float) -> bool:
    # A use is a request since that Unix time with a valid token, whose record has policies, and that `setup` has not sent.
    with gzip.open(log) if log.suffix == ".gz" else log.open("rb") as lines:
        for line in lines:
            if not line.endswith(b"\n"):  # The record is incomplete.
                continue
            record = json.loads(line)
            auth = record.get("auth") or {}
            if not auth.get("policies") or _OWN_PATHS.fullmatch(record["request"]["path"]):
                continue
            if datetime.fromisoformat(record["time"]).timestamp() >= since:
                return True
    return False


def set_aside(machine: Machine, progress: Progress) -> Path:
    """Move a stopped node's data into a new directory, and return that. The certificates of its CA are removed."""
    aside = machine.data / f"{_ASIDE}{progress.initialized_at:.3f}"
    if aside.is_symlink():  # The server's user can write here, and this may run as root.
        raise CommandError(f"{aside} is a link. Remove it, and repeat the command.")
    aside.mkdir(0o700, exist_ok=True)
    for name in ("node.pem", "ca.pem"):
        (machine.tls / name).unlink(missing_ok=True)
    for each in entries(machine):
        each.rename(aside / each.name)
    sync_directory(machine.data)
    return aside

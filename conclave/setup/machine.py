"""Where a node's files are, and how its server runs: as a service of systemd, or as a process with one directory.

`conclave setup` works on a `Machine`. By default that is `Systemd`, which needs root and uses the system's directories. With
-dir it is `Directory`, which keeps all files below one directory, and runs the server as the current user.
"""

import grp
import os
import pwd
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, override

from conclave.client.errors import CommandError
from conclave.server.settings import SETUP_STATE
from conclave.storage.environment import lock_directory
from conclave.storage.errors import InUse

NAME: Final = "conclave"
"""Of the service, its user and its group."""
PROGRAM: Final = (sys.executable, "-P", "-m", "conclave")  # -P: import nothing from the current directory
STOP_SECONDS_MAX: Final = 60
PAUSE_SECONDS: Final = 0.1
"""Between checks of the server. It is not a child process, so `setup` has to poll."""
LOG_LINES: Final = 10
_LOCAL_UNITS: Final = "/etc/systemd/system"
_UNIT_DIRECTORIES: Final = (_LOCAL_UNITS, "/lib/systemd/system", "/usr/lib/systemd/system")


class Machine(ABC):
    """A node's directories, and the control of its server.

    Attributes:
        environment: the server's.
        hidden: directories that the server cannot see.
    """

    pid_file: Path | None = None
    hidden: tuple[str, ...] = ()

    def __init__(self, config: Path, data: Path, logs: Path, backups: Path, environment: Mapping[str, str]) -> None:
        self.config = config
        self.data = data
        self.logs = logs
        self.backups = backups
        self.environment = environment
        self.tls = config / "tls"
        self.config_file = config / "conclave.hcl"
        self.seal_file = config / "seal.hcl"
        self.progress_file = config / SETUP_STATE
        self.audit_log = logs / "audit.log"

    def lock(self) -> int:
        """Return a descriptor that excludes other runs of `setup` while it is open."""
        try:
            return lock_directory(self.config)
        except InUse:
            raise CommandError("Another setup is running on this machine.") from None

    def prepare(self) -> None:
        """Create the directories that the server writes."""
        for directory in (self.data, self.logs, self.backups, self.tls):
            directory.mkdir(0o700, exist_ok=True)
            with suppress(PermissionError):  # a network share; `diagnose` tests the access
                os.chown(directory, *self.owner())

    def owner(self) -> tuple[int, int]:
        """Return the ids of the server's user and group."""
        return os.geteuid(), os.getegid()

    def run_as_server(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command of Conclave with the server's user and environment."""
        user, group = self.owner()
        ids: dict[str, Any] = {}
        if user != os.geteuid():
            ids = {"user": user, "group": group, "extra_groups": os.getgrouplist(NAME, group)}
        return _run(*PROGRAM, *words, env=self.environment, cwd="/", **ids)

    def is_customized(self) -> bool:
        """Tell whether the server may get variables or rights that `run_as_server` lacks."""
        return False

    @abstractmethod
    def service_files(self) -> Iterator[tuple[Path, str]]:
        """Yield the files that run the server and rotate its audit log. Existing ones are kept."""

    @abstractmethod
    def warnings(self) -> Iterator[str]:
        """Yield a message for each thing that the operator still has to do."""

    @abstractmethod
    def is_running(self) -> bool: ...

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def last_log_lines(self) -> str: ...


class Systemd(Machine):
    """The system's service."""

    hidden = ("/root", "/home", "/run/user", "/tmp", "/var/tmp")  # noqa: S108  (ProtectHome and PrivateTmp of the unit)

    def __init__(self) -> None:
        config, data, logs, backups = (Path(each, NAME) for each in ("/etc", "/var/lib", "/var/log", "/var/backups"))
        super().__init__(config, data, logs, backups, {"PATH": os.defpath, "HOME": str(data)})

    def require(self) -> None:
        """Raise `CommandError` unless this process can install the service."""
        if not Path("/run/systemd/system").is_dir():
            raise CommandError("This machine does not run systemd. Use -dir=DIR.")
        if os.geteuid():
            raise CommandError("Only root can set up the service. Use sudo, or -dir=DIR.")
        if not _has_unit() and any(map(Path(sys.prefix).is_relative_to, self.hidden)):
            raise CommandError(f"The service cannot run a program in {sys.prefix}. Install it in /opt/conclave.")

    @override
    def prepare(self) -> None:
        _succeed("groupadd", "--system", "--force", NAME)
        if _run("id", NAME).returncode:
            _succeed("useradd", "--system", "-g", NAME, "-d", str(self.data), "-s", "/usr/sbin/nologin", NAME)
        # The configuration belongs to root. The server's group may read and enter its directory.
        _, group = self.owner()
        os.chown(self.config, 0, group)
        self.config.chmod(self.config.stat().st_mode | 0o050)
        if not self.backups.parent.exists():
            _succeed("install", "-d", str(self.backups.parent))
        super().prepare()

    @override
    def owner(self) -> tuple[int, int]:
        return pwd.getpwnam(NAME).pw_uid, grp.getgrnam(NAME).gr_gid

    @override
    def is_customized(self) -> bool:
        return Path(_LOCAL_UNITS, "conclave.service.d").is_dir()  # Its files override the settings of the unit.

    @override
    def service_files(self) -> Iterator[tuple[Path, str]]:
        if not _has_unit():
            # The installer puts each version into a new venv.XXXXXX, and points the link `current` at it. An upgrade removes
            # the old environment, so the unit must use the link.
            programs = re.sub(r"/venv\.\w{6}/bin$", "/current/bin", sysconfig.get_path("scripts"))
            # The packaged unit starts with comments about a manual installation, which are dropped.
            _, _, settings = packaged("systemd/conclave.service").partition("[Unit]")
            unit = "[Unit]" + settings
            yield Path(_LOCAL_UNITS, "conclave.service"), unit.replace("/opt/conclave/bin", programs)
        yield Path("/etc/logrotate.d", NAME), packaged("debian/logrotate")

    @override
    def warnings(self) -> Iterator[str]:
        if not shutil.which("logrotate", path="/usr/sbin:/sbin:/usr/bin"):
            yield "The audit log is not rotated until you install logrotate."

    @override
    def is_running(self) -> bool:
        return not _run("systemctl", "is-active", NAME).returncode

    @override
    def start(self) -> None:
        _succeed("systemctl", "daemon-reload")
        _succeed("systemctl", "enable", NAME)
        # Unlike `_succeed`, `_run` ignores a failure.
        _run("systemctl", "start", "logrotate.timer")  # Some systems use cron instead.
        _run("systemctl", "reset-failed", NAME)
        _run("systemctl", "start", NAME)  # The log explains a failure better.

    @override
    def stop(self) -> None:
        if _has_unit():
            _succeed("systemctl", "stop", NAME)

    @override
    def last_log_lines(self) -> str:
        return _run("journalctl", f"--unit={NAME}", f"--lines={LOG_LINES}", "--output=cat").stdout


class Directory(Machine):
    """A detached process of this user."""

    pid_file: Path

    def __init__(self, root: Path, environment: Mapping[str, str]) -> None:
        # A client's address and token must not become those of a transit seal. So the server gets no VAULT_ or BAO_
        # variable, except those with SEAL_ or HSM_ in their names.
        own = {
            name: value for name, value in environment.items() if not re.match("(VAULT|BAO)_(?!.*(SEAL|HSM)_)", name)
        }
        super().__init__(root / "config", root / "data", root / "log", root / "backups", own)
        self.pid_file = root / "conclave.pid"
        self._log = self.logs / "server.log"
        self._rule = self.config / "logrotate.conf"

    @override
    def service_files(self) -> Iterator[tuple[Path, str]]:
        pid_file = shlex.quote(str(self.pid_file))
        # Adapt the packaged rule: drop its start, which names the service's log and user, and replace systemctl by kill.
        rule = packaged("debian/logrotate").partition("su conclave conclave")[2]
        rule = re.sub("if systemctl.*", lambda _: f'[ ! -e {pid_file} ] || kill -HUP "$(cat {pid_file})"', rule)
        yield self._rule, f'"{self.audit_log}" {{{rule}'

    @override
    def warnings(self) -> Iterator[str]:
        rotate = shlex.join(["logrotate", f"--state={self.logs}/logrotate.state", str(self._rule)])
        yield f"With -dir, repeat this command after a reboot, and rotate the audit log daily: {rotate}"

    @override
    def is_running(self) -> bool:
        return self._is_server(self._pid())

    def _pid(self) -> int:
        try:
            return int(self.pid_file.read_text())
        except OSError, ValueError:
            return 0

    def _is_server(self, pid: int) -> bool:
        """Tell whether a process is a server with this configuration. After a crash, another process may have its id."""
        process = Path("/proc", str(pid))
        try:
            words = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
            # Any word may be the configuration's path, alone or after -config=, and relative to the process's directory.
            paths = [(process / "cwd" / re.sub("^--?config=", "", word)).resolve() for word in words]
        except OSError:
            return False
        return "server" in words and any(path.is_relative_to(self.config) for path in paths)

    @override
    def start(self) -> None:
        # The shell writes the process id at once, so that a repeated `setup` never starts a second server.
        # In the script, $0 is the file for that id, $1 is the log, and the other words are the server's command.
        script = 'log=$1; shift; umask 077; "$@" >>"$log" 2>&1 & echo $! >"$0"'
        words = (str(self.pid_file), str(self._log), *PROGRAM, "server", f"-config={self.config}")
        _succeed("/bin/sh", "-c", script, *words, env=self.environment, cwd="/", start_new_session=True)

    @override
    def stop(self) -> None:
        pid = self._pid()
        if not self._is_server(pid):
            return
        os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + STOP_SECONDS_MAX
        while self._is_server(pid):
            if time.monotonic() > deadline:
                raise CommandError(f"The server (process {pid}) does not stop.")
            time.sleep(PAUSE_SECONDS)

    @override
    def last_log_lines(self) -> str:
        return _run("tail", f"-n{LOG_LINES}", str(self._log)).stdout


def packaged(name: str) -> str:
    """Return a file of `deploy/`: from a checkout, the Debian package, or an installed wheel."""
    root = Path(__file__).parents[2]
    shared = Path("share", NAME, Path(name).name)
    # A wheel installs `share/` under its prefix. That is `root` itself after `pip install --target`, and usually three levels
    # above it otherwise, as in PREFIX/lib/python3.X/site-packages.
    prefixes = (root, *root.parents[:3], Path(sys.prefix))
    for file in (root / "deploy" / name, *(prefix / shared for prefix in prefixes)):
        if file.is_file():
            return file.read_text("utf-8")
    raise CommandError(f"This installation lacks {shared}.")


def _has_unit() -> bool:
    return any(Path(each, "conclave.service").exists() for each in _UNIT_DIRECTORIES)


def _run(program: str, *words: str, **options: Any) -> subprocess.CompletedProcess[str]:
    # After `su`, PATH may lack the directories with the administrator's programs.
    found = shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin:/usr/bin") or program
    return subprocess.run(  # noqa: S603  (fixed programs)
        [found, *words], stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False, **options
    )


def _succeed(*words: str, **options: Any) -> None:
    done = _run(*words, **options)
    if done.returncode:
        raise CommandError(f"`{shlex.join(words)}` failed: {done.stderr.strip()}")

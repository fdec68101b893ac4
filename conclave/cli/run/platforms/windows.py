"""Starts a program on Windows, which has no exec, and no signals to pass on: Ctrl+C reaches all processes of a console.

A job object holds the program and its descendants. `unix.py` documents the public names.

Source: Microsoft's pages "Job Objects", "cmd" and "Parsing C command-line arguments".
"""

# ruff: noqa: E402  (the assertion makes mypy skip the rest on other systems)

import sys

assert sys.platform == "win32"

import ctypes
import errno
import msvcrt
import os
import re
import subprocess
import time
from collections.abc import Mapping, Sequence
from ctypes.wintypes import DWORD, HANDLE
from pathlib import Path
from typing import Any, Final

from conclave.cli.run.program import ENDING_SIGNALS, STOP_SECONDS_MAX, NotStarted

FORWARDED_SIGNALS: Final = ENDING_SIGNALS
IGNORES_CASE: Final = True
LOADER_VARIABLES: Final = """
    PATHEXT COMSPEC SYSTEMROOT SYSTEMDRIVE WINDIR USERPROFILE HOMEDRIVE HOMEPATH APPDATA LOCALAPPDATA PROGRAMDATA
    PROGRAMFILES* TEMP TMP PSMODULEPATH COR_* COMPLUS_* __COMPAT_LAYER"""
EDITOR: Final = "notepad"
MEMORY_DIRECTORIES: Final = ()
POLL_SECONDS: Final = 0.01
"""Nothing can wait for an anonymous pipe with a timeout."""
_PIPE_BYTES: Final = 1 << 16
_STD_INPUT_HANDLE: Final = -10
_STD_OUTPUT_HANDLE: Final = -11
_CREATE_SUSPENDED: Final = 0x4
_KILL_ON_JOB_CLOSE: Final = 0x2000
_ACCOUNTING: Final = 1  # JobObjectBasicAccountingInformation
_EXTENDED_LIMITS: Final = 9  # JobObjectExtendedLimitInformation
_KERNEL: Final = ctypes.WinDLL("kernel32")
_KERNEL.CreateJobObjectW.restype = _KERNEL.GetStdHandle.restype = HANDLE


def become(command: Sequence[str], environment: Mapping[bytes, bytes]) -> None:
    """Return, because no process can be replaced."""


def exit_code(code: int) -> int:
    """Return the code as a signed number, without which Python cannot exit with a code such as 0xC000013A."""
    if code < 0:  # the negative number of a signal, as on Unix
        return 128 - code
    return ctypes.c_int32(code).value


class Program:
    """A running child. It ends with this process, also if that is killed."""

    def __init__(self, command: Sequence[str], environment: Mapping[bytes, bytes], outputs: Mapping[int, int]) -> None:
        consoles = [HANDLE(_KERNEL.GetStdHandle(number)) for number in (_STD_INPUT_HANDLE, _STD_OUTPUT_HANDLE)]
        self._modes: list[tuple[HANDLE, DWORD]] = []  # for `stop` to restore
        for console in consoles:
            mode = DWORD()
            if _KERNEL.GetConsoleMode(console, ctypes.byref(mode)):
                self._modes.append((console, mode))
        variables = {os.fsdecode(name): os.fsdecode(value) for name, value in environment.items()}
        # It starts suspended, so that it has no child before it is in the job.
        self._process = _started(
            command, variables, stdout=outputs.get(1), stderr=outputs.get(2), creationflags=_CREATE_SUSPENDED
        )
        handle = HANDLE(self._process._handle)  # noqa: SLF001  (Popen has no public name for it)
        self._job = HANDLE(_KERNEL.CreateJobObjectW(None, None))
        self._limit(_KILL_ON_JOB_CLOSE)
        _KERNEL.AssignProcessToJobObject(self._job, handle)
        ctypes.WinDLL("ntdll").NtResumeProcess(handle)

    def poll(self) -> int | None:
        """Return the exit code. Processes that the program has left behind keep running."""
        if (code := self._process.poll()) is not None:
            self._limit(0)  # Otherwise they would be killed when this process exits, which closes the job.
        return code

    def forward(self, number: int, *, is_repeated: bool) -> None:
        """Do nothing: the console has told the program, too."""

    def stop(self) -> None:
        """End the program and its descendants at once, and restore the console's modes."""
        _KERNEL.TerminateJobObject(self._job, 1)
        self._process.kill()
        self._process.wait()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        while self._active_processes() and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        _KERNEL.CloseHandle(self._job)
        for console, mode in self._modes:
            _KERNEL.SetConsoleMode(console, mode)

    def _limit(self, flags: int) -> None:
        """Set the job's limit flags; 0 clears them. An array of DWORDs stands for the C struct."""
        is_64_bit = sys.maxsize > 1 << 32
        limits = (DWORD * (36 if is_64_bit else 28))()  # JOBOBJECT_EXTENDED_LIMIT_INFORMATION
        limits[4] = flags  # LimitFlags
        _KERNEL.SetInformationJobObject(self._job, _EXTENDED_LIMITS, limits, ctypes.sizeof(limits))

    def _active_processes(self) -> int:
        counts = (DWORD * 12)()  # JOBOBJECT_BASIC_ACCOUNTING_INFORMATION
        _KERNEL.QueryInformationJobObject(self._job, _ACCOUNTING, counts, ctypes.sizeof(counts), None)
        return int(counts[10])  # ActiveProcesses


def start_editor(line: str, file: Path, environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Start an editor. Quotes group the words of its line, and a backslash is part of a path."""
    if _found(line, environment):  # The whole line names a program, perhaps with spaces in its path.
        words = [line]
    else:
        matches = re.findall(r"""'([^']+)'|((?:"[^"]*"|\S)+)""", line)
        words = [in_single_quotes or other.replace('"', "") for in_single_quotes, other in matches]
    return _started([*words, str(file)], environment)


def shell_line(words: Sequence[str]) -> str:
    """Return words for cmd.exe and PowerShell."""
    return " ".join(word if re.fullmatch(r"[\w/=-]+", word) else f'"{word}"' for word in words)


def _started(command: Sequence[str], environment: Mapping[str, str], **options: Any) -> subprocess.Popen[bytes]:
    try:
        return subprocess.Popen(_command_line(command, environment), env=environment, close_fds=False, **options)  # noqa: S603  (the user's own command)
    except OSError as error:
        raise NotStarted(command[0], error) from error


def _command_line(command: Sequence[str], environment: Mapping[str, str]) -> str:
    file = _found(command[0], environment)
    if not file:
        raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
    if not file.lower().endswith((".cmd", ".bat")):
        return subprocess.list2cmdline([file, *command[1:]])
    arguments = " ".join(command[1:]).upper()
    # cmd.exe runs a batch file. If that file passes its arguments to `call`, they are expanded again, despite `_batch_word`.
    # An argument with %NAME% could then run a secret's value as a command.
    for name in map(str.upper, environment):
        if f"%{name}%" in arguments or f"%{name}:" in arguments:
            raise OSError(
                errno.EINVAL, f"a batch file may expand %{name}% in an argument; if you mean that, use cmd /c"
            )
    shell = Path(os.environ.get("SYSTEMROOT", r"C:\Windows"), "System32", "cmd.exe")
    # /d skips AutoRun commands, /e:on enables the extensions that `_batch_word` needs, and /v:off leaves !NAME! as it is.
    # With /s, cmd.exe removes only the outer quotes of the line after /c.
    return f'"{shell}" /d /e:on /v:off /s /c "{" ".join(map(_batch_word, [file, *command[1:]]))}"'


def _found(name: str, environment: Mapping[str, str]) -> str:
    """Return a program's file, or "". The current directory is last, so that a file in it replaces no installed program."""
    variables = {key.upper(): value for key, value in environment.items()}
    endings = [each for each in (variables.get("PATHEXT") or ".COM;.EXE;.BAT;.CMD").split(";") if each]
    names = [name + each for each in endings]
    # A name without a suffix is not tried as it is: beside "npm.cmd", the file "npm" is a script for sh.
    if Path(name).suffix:
        names.insert(0, name)
    is_path = re.search(r"[\\/:]", name) is not None
    folders = [] if is_path else variables.get("PATH", "").replace('"', "").split(";")
    files = (Path(folder, each) for folder in (*filter(None, folders), ".") for each in names)
    # Unlike Path's methods, those of os.path skip an unreadable folder, and remove the last dots of "a.cmd." as Windows does.
    return next((os.path.abspath(file) for file in files if os.path.isfile(file)), "")  # noqa: PTH100, PTH113


def _batch_word(word: str) -> str:
    """Quote a word, so that cmd.exe neither runs nor expands any part of it."""
    if "\n" in word or "\r" in word:
        raise OSError(errno.EINVAL, "an argument of a batch file cannot have a line end")
    if re.fullmatch(r"[\w./:@+\\-]+", word):
        return word
    # Backslashes before a quote or at the end are doubled, so that they do not escape a quote.
    quoted = re.sub(r'(\\+)(?="|$)', r"\1\1", word).replace('"', '""')
    # "%cd:~,%" is an empty substring of the variable cd. After each "%", it keeps that sign from starting a variable's name.
    return '"' + quoted.replace("%", "%%cd:~,%") + '"'


def open_channel(target: int) -> tuple[int, int]:
    """Return a pipe, also for a console. Python's own has a small buffer, which polling would make slow."""
    del target
    ours = HANDLE()
    theirs = HANDLE()
    _KERNEL.CreatePipe(ctypes.byref(ours), ctypes.byref(theirs), None, _PIPE_BYTES)
    return msvcrt.open_osfhandle(ours.value or 0, os.O_RDONLY), msvcrt.open_osfhandle(theirs.value or 0, os.O_WRONLY)


def resize(channel: int, target: int) -> None:
    """Do nothing: a pipe has no size."""


def has_one_output() -> bool:
    """Tell whether stdout and stderr are the console or the same file. Pipes have no file id, so they count as different."""
    is_console = (_KERNEL.GetConsoleMode(HANDLE(msvcrt.get_osfhandle(each)), ctypes.byref(DWORD())) for each in (1, 2))
    return all(is_console) or (bool(os.fstat(1).st_ino) and os.path.sameopenfile(1, 2))


def is_readable(source: int, seconds: float) -> bool:
    """Poll a pipe."""
    pipe = HANDLE(msvcrt.get_osfhandle(source))
    waiting = DWORD()
    deadline = time.monotonic() + seconds
    while _KERNEL.PeekNamedPipe(pipe, None, 0, None, ctypes.byref(waiting), None) and not waiting.value:
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True


def write(target: int, data: bytes) -> None:
    """Write all bytes. A pipe without a reader reports EINVAL here."""
    try:
        while data:
            data = data[os.write(target, data) :]
    except OSError as error:
        raise BrokenPipeError if error.errno == errno.EINVAL else error from None

"""The entry point: finds and runs the command, prints errors, and returns the exit code.

The exit codes are Vault's: 0 success; 1 wrong usage or a local error; 2 the server returned an error or is unreachable;
127 unknown command. Modules are imported only when their command runs, because `conclave version` must start within a
tenth of a second.
"""

import io
import os
import sys
from collections.abc import Sequence
lazy import traceback

from conclave.cli.command import Command, for_terminal, parse_call
from conclave.cli.registry import ABSENT, NEEDS_LINUX, REGISTRY, find, load
from conclave.client.errors import (
    EXIT_INTERRUPTED,
    EXIT_LOCAL,
    EXIT_OK,
    EXIT_UNKNOWN_COMMAND,
    NEEDS_APPROVAL,
    CommandError,
    Held,
    OutputOnly,
    Rejected,
    UsageError,
)
from conclave.formats.text import TextError
lazy from conclave.cli.hints.advice import advice_for
lazy from conclave.cli.output import show_held
lazy from conclave.cli.usage import command_help, group_help, unknown_command

_INSTALL = "run `pipx install --python python3.15 .` in Conclave's source, or install the wheel of a release."
_HELP = frozenset({"-h", "-help", "--help"})
_VERSION = frozenset({"-v", "-version", "--version"})


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line (without the program's name) and return its exit code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    _open_streams()
    try:
        code = _dispatch(words)
        sys.stdout.flush()
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except OSError as error:
        # The reader is gone (`conclave ... | head`), or the disk is full. Nothing more can be written there, not even by the
        # interpreter when it exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if not isinstance(error, BrokenPipeError):
            sys.stderr.write(f"Error: the output cannot be written: {error.strerror}\n")
        return EXIT_LOCAL
    return code


def _dispatch(words: list[str]) -> int:
    if words and words[0] in _VERSION:
        words = ["version", *words[1:]]
    if words and words[0] == "help":  # `conclave help kv get` means `conclave kv get -h`.
        name, rest = find(words[1:])
        rest = ["-h"] if name in REGISTRY else [*rest, "-h"]
    else:
        name, rest = find(words)
    # `name` is the longest known command or group. Together with the next word, it may be one of Vault's commands that
    # Conclave lacks, such as "plugin register" or "-autocomplete-install", which `ABSENT` spells with one dash.
    longer_name = " ".join([*name.split(), *rest[:1]]).replace("--", "-", 1)
    if longer_name in ABSENT:
        _report(f"`conclave {longer_name}` is not supported: {ABSENT[longer_name]}")
    elif name not in REGISTRY:
        return _show_group(name, rest)
    elif not _runs_on(sys.platform, name):
        _report(f"`conclave {name}` runs only on Linux: install the package conclave-vault there, or use a container.")
    else:
        try:
            return _run(load(name), rest)
        except ImportError as error:
            _report(f"This use of `conclave {name}` needs the full package ({error.name} is missing): {_INSTALL}")
    return EXIT_LOCAL


def _runs_on(platform: str, name: str) -> bool:
    # `NEEDS_LINUX` has the server too, but it also runs on macOS, for development.
    if name == "server" and platform == "darwin":
        return True
    return name not in NEEDS_LINUX or platform.startswith("linux")


def _show_group(name: str, words: list[str]) -> int:
    """Handle a command line that names no command. `name` is a group, such as "kv", or empty for the whole program."""
    if words and words[0] in {*_HELP, "help"}:
        sys.stdout.write(group_help(name))
        return EXIT_OK
    _report(unknown_command(name, words) if words else group_help(name).rstrip())
    return EXIT_LOCAL if name else EXIT_UNKNOWN_COMMAND


def _report(message: str) -> None:
    sys.stderr.write(for_terminal(message) + "\n")


def _flags_in_front(words: Sequence[str]) -> list[str]:
    """Return the flags before the first argument. Only these can request help: `kv put a x=1 -h` writes."""
    flags = []
    for word in words:
        if not word.startswith("-") or word in ("-", "--"):
            break
        flags.append(word)
    return flags


def _run(declared: Command, words: list[str]) -> int:
    if any(word in _HELP for word in _flags_in_front(words)):
        sys.stdout.write(command_help(declared))
        return EXIT_OK
    try:
        return _call(declared, words)
    except OutputOnly as shown:  # The request is printed instead of sent, as a curl command or a policy.
        text = str(shown)
        if sys.stdout.isatty():
            text = for_terminal(text, is_json=True)
        sys.stdout.write(f"{text}\n")
        return shown.exit_code
    except CommandError as error:
        _report(str(error))
        # A command may declare another code than 1 for wrong usage and local errors, as `kv diff` does.
        return declared.usage_exit_code if error.exit_code == EXIT_LOCAL else error.exit_code
    except TextError as error:
        _report(f"Error reading {error}")
    except BrokenPipeError, ImportError:  # `main` handles the first, and `_dispatch` the second.
        raise
    except UnicodeEncodeError:
        _report("Error: an argument or a value is not valid UTF-8")
    except Exception as error:  # noqa: BLE001  # the edge of the program: a traceback could show a secret
        _report(_fault(error))
    return declared.usage_exit_code


def _call(declared: Command, words: list[str]) -> int:
    """Run a command, and add advice to the message of its error."""
    call = parse_call(declared, words)
    try:
        return declared.run(call)
    except Held as held:  # The server holds the request until somebody approves it.
        return show_held(call, declared, held)
    except UsageError:
        raise
    except CommandError as error:
        needs_approval = isinstance(error, Rejected) and error.cause.endswith(NEEDS_APPROVAL)
        if needs_approval and not call.flags.boolean("wait-for-approval"):
            error.args = (f"{error}\nAdd -wait-for-approval to ask for one.",)
        elif call.wants_advice:
            advice = advice_for(error)
            if advice:
                error.args = (f"{str(error).rstrip()}\n{advice}",)
        raise


def _fault(error: Exception) -> str:
    """Describe an unexpected error by its type and place only, because its message may contain secret input."""
    if isinstance(error, OSError):
        return f"Error: {error.filename or type(error).__name__}: {error.strerror or 'failed'}"
    frames = traceback.extract_tb(error.__traceback__)
    conclave_frames = [frame for frame in frames if "conclave" in frame.filename]
    innermost = conclave_frames[-1] if conclave_frames else frames[-1]
    file_name = os.path.basename(innermost.filename)  # noqa: PTH119  (importing pathlib takes as long as the command)
    place = f"{file_name}:{innermost.lineno}"
    return (
        f"Error: the server sent an unexpected response, or conclave has a bug "
        f"({type(error).__name__} at {place}); please report it, with the command"
    )


def _open_streams() -> None:
    """Write UTF-8 and plain line ends everywhere, as Vault's client does, so that a pipe gets the exact secret.

    A stream that was closed at the start (`>&-`) is replaced by one that discards everything.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            nowhere = os.open(os.devnull, os.O_RDWR)  # takes the free descriptor, and keeps it until the program exits
            setattr(sys, name, open(nowhere, mode, encoding="utf-8", closefd=False))  # noqa: SIM115  (for the whole run)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="replace", newline="\n")

"""Runs commands that ask questions."""

import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"
type Typed = Mapping[str, Sequence[str]]


def converse(
    command: Sequence[str], typed: Typed, *, env: Mapping[str, str] | None = None, cwd: Path | None = None
) -> tuple[int, str]:
    """Run a command at a terminal, answer what it asks for, and return its exit code and what it showed.

    Args:
        typed: answers by the beginning of their question; each is given once, the last one again and again.
    """
    responses = {question: list(each) for question, each in typed.items()}
    shown, answered = "", 0
    terminal = subprocess.Popen(
        [sys.executable, "-c", TERMINAL, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env, cwd=cwd
    )
    assert terminal.stdin is not None
    assert terminal.stdout is not None
    with terminal:
        while part := os.read(terminal.stdout.fileno(), 65536):
            shown += part.decode()
            for question, left in responses.items():
                if re.search(rf"{question}[^\n]*[:\]] $", shown[answered:]):
                    answered = len(shown)
                    terminal.stdin.write((left.pop(0) if len(left) > 1 else left[0]).encode() + b"\n")
                    terminal.stdin.flush()
    return terminal.returncode, shown

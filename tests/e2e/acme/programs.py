"""Real programs for the tests of ACME."""

import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.harness import wait_until


@contextmanager
def running(command: Sequence[str], log: Path, ready: str, variables: Mapping[str, str]) -> Iterator[int]:
    """Start a server, yield its process id once its log has the text `ready`, and end it."""
    with log.open("wb") as opened, subprocess.Popen(command, stdout=opened, stderr=opened, env=variables) as process:
        try:
            wait_until(lambda: ready in log.read_text() or process.poll() is not None, f"{log} says {ready!r}")
            assert process.poll() is None, log.read_text()
            yield process.pid
        finally:
            process.terminate()


def shell(script: str, variables: Mapping[str, str], stdin: str = "") -> str:
    """Run commands that must succeed in the home directory, and return their output."""
    command = ["bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, check=False, env=variables, cwd=variables["HOME"]
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout

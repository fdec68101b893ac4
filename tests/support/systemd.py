"""Lets systemd check a unit file."""

import subprocess
import tempfile

from tests.support.programs import program


def verified(unit):
    """Return the exit code and the complaints. A user's manager reads the same keys, and needs no /run/systemd."""
    command = [program("systemd-analyze"), "--user", "verify", unit]
    with tempfile.TemporaryDirectory() as home:
        variables = {"HOME": home, "XDG_RUNTIME_DIR": home}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr

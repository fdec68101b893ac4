"""The shell blocks of docs/guides/auth/identity.md work through a standby."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness import environment, started

ROOT = Path(__file__).resolve().parents[3]
APP = (
    "import sys, time; from tests.engines.identity.company import code_at; print(code_at(sys.argv[1], time.time_ns()))"
)


@pytest.mark.slow
def test_the_commands_on_the_page_work(tmp_path: Path) -> None:
    text = (ROOT / "docs" / "guides/auth/identity.md").read_text(encoding="utf-8")
    script = "\n".join(re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE))
    script = script.replace("123456", f'$({shlex.join([sys.executable, "-c", APP])} "$URL")')

    with started(tmp_path) as cluster:
        variables = environment(tmp_path, VAULT_ADDR=cluster.standbys()[0].address, VAULT_TOKEN=cluster.token)
        done = subprocess.run(
            ["bash", "-euc", script], capture_output=True, text=True, check=False, cwd=ROOT, env=variables
        )

    assert done.returncode == 0, done.stdout + done.stderr
    assert "\nread\n" in done.stdout
    assert re.search(r"^active +true$", done.stdout, re.MULTILINE)
    assert done.stdout.endswith("alice")

"""The shell blocks of docs/guides/auth/namespaces.md work through a standby."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.support.harness import environment, started

PAGE = Path(__file__).resolve().parents[3] / "docs" / "guides/auth/namespaces.md"


@pytest.mark.slow
def test_the_commands_on_the_page_work(tmp_path: Path) -> None:
    script = "\n".join(re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE))

    with started(tmp_path) as cluster:
        variables = environment(tmp_path, VAULT_ADDR=cluster.standbys()[0].address, VAULT_TOKEN=cluster.token)
        done = subprocess.run(["bash", "-euc", script], capture_output=True, text=True, check=False, env=variables)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "tiger" in done.stdout
    assert re.findall(r"^Sealed +(\w+)$", done.stdout, re.MULTILINE) == ["true", "false", "true", "true", "false"]
    assert "The 5 new shares are in effect" in done.stdout
    assert done.stdout.count("deletion scheduled") == 2

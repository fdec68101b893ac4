"""The shell blocks of the README and the quick start, typed in their order by a reader with two terminals.

Installing is left out: test_packages.py does that. The server listens at a free port, which both terminals learn from their
environment or by its replacing the port on the page.
"""

import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.harness import environment, free_ports, wait_until

pytestmark = pytest.mark.programs("curl")

ROOT = Path(__file__).resolve().parents[3]
PORT_ON_THE_PAGE = "127.0.0.1:8200"
BLOCK = re.compile(r"(?P<before>[^\n]*)\n\n```sh\n(?P<commands>.*?)^```", re.DOTALL | re.MULTILINE)


def script_of(blocks: Iterator[re.Match[str]]) -> str:
    """Return the blocks as one script; a block that is announced as denied has to fail."""
    lines = ["set -eu"]
    for block in blocks:
        if "permission denied" in block["before"]:
            lines.append(f"if ( {block['commands']} ); then exit 99; fi")
        else:
            lines.append(block["commands"])
    return "\n".join(lines)


@pytest.mark.parametrize("page", ["README.md", "docs/tutorials/quickstart.md"])
def test_the_commands_on_the_page_work_as_they_stand(page: str, tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    blocks = list(BLOCK.finditer((ROOT / page).read_text(encoding="utf-8")))
    begins = next(number for number, block in enumerate(blocks) if "conclave server -dev" in block["commands"])
    server, client = script_of(iter(blocks[: begins + 1])), script_of(iter(blocks[begins + 1 :]))
    log = tmp_path / "log"
    with log.open("wb") as opened:
        first_terminal = subprocess.Popen(
            ["bash", "-c", "pipx() { :; }\n" + server.replace("\nconclave server", "\nexec conclave server")],
            stdout=opened,
            stderr=opened,
            env=environment(tmp_path, BAO_DEV_LISTEN_ADDRESS=address, PYTHONWARNINGS="error"),
        )
    try:
        wait_until(
            lambda: "server started!" in log.read_text() or first_terminal.poll() is not None, "the server has started"
        )
        done = subprocess.run(
            ["bash", "-c", client.replace(PORT_ON_THE_PAGE, address)],
            capture_output=True,
            text=True,
            check=False,
            env=environment(tmp_path),
            cwd=tmp_path,
        )
    finally:
        first_terminal.send_signal(signal.SIGTERM)
        first_terminal.wait(30)

    assert done.returncode == 0, done.stdout + done.stderr + log.read_text()
    assert "s3cret" in done.stdout

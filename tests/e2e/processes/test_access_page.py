"""The shell blocks of docs/guides/auth/policies.md, typed as they stand, print what the page shows."""

import re
import signal
import subprocess
from pathlib import Path

from tests.e2e.processes.nodes import conclave, environment, free_ports, wait_until

PAGE = Path(__file__).resolve().parents[3] / "docs" / "guides/auth/policies.md"


def test_the_commands_on_the_page_print_what_it_shows(tmp_path: Path) -> None:
    text = PAGE.read_text(encoding="utf-8")
    blocks = re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    shown, table = re.findall(r"^```text\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    (tmp_path / "app.test").write_text(table)
    (tmp_path / "app.hcl").write_text(re.findall(r"<<'END'\n(.*?)^END", text, re.DOTALL | re.MULTILINE)[0])
    address = f"127.0.0.1:{free_ports(1)[0]}"
    log = tmp_path / "log"
    with log.open("wb") as opened:
        server = subprocess.Popen(
            conclave("server", "-dev", "-dev-root-token-id=root", f"-dev-listen-address={address}"),
            stdout=opened,
            stderr=opened,
            env=environment(tmp_path),
        )
    try:
        wait_until(lambda: "server started!" in log.read_text() or server.poll() is not None, "the server has started")
        done = subprocess.run(
            ["bash", "-c", "\n".join(["set -eu", *blocks, "conclave policy test app.test"])],
            capture_output=True,
            text=True,
            check=False,
            cwd=tmp_path,
            env=environment(tmp_path, VAULT_ADDR=f"http://{address}", VAULT_TOKEN="root"),
        )
    finally:
        server.send_signal(signal.SIGTERM)
        server.wait(30)

    assert done.returncode == 0, done.stdout + done.stderr + log.read_text()
    assert shown in done.stdout
    assert 'path "secret/data/app/db" {' in done.stdout
    assert done.stdout.endswith("3 of 3 results are as expected\n")

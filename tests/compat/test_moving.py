"""The commands of the manual for moving from another server, played between a real OpenBao and ours."""

import re
import signal
import subprocess
import sysconfig
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.processes.nodes import conclave, environment, free_ports, wait_until

PAGE = Path(__file__).resolve().parents[2] / "docs" / "guides/operate/migration.md"
BAO = Path(sysconfig.get_path("scripts")) / "bao"


def has_started(log: Path) -> bool:
    return "server started!" in log.read_text()


@pytest.fixture
def addresses(tmp_path: Path) -> Iterator[list[str]]:
    """Yield the addresses of both servers."""
    found = [f"127.0.0.1:{port}" for port in free_ports(2)]
    logs = [tmp_path / "theirs", tmp_path / "ours"]
    servers = []
    for command, address, log in zip([[str(BAO), "server"], conclave("server")], found, logs, strict=True):
        more = ["-dev", "-dev-root-token-id=root", f"-dev-listen-address={address}", "-dev-no-store-token"]
        with log.open("wb") as opened:
            servers.append(subprocess.Popen([*command, *more], stdout=opened, stderr=opened, env=environment(tmp_path)))
    try:
        for log in logs:
            wait_until(partial(has_started, log), f"{log.name} has started")
        yield found
    finally:
        for server in servers:
            server.send_signal(signal.SIGTERM)
            server.wait(30)


def test_policies_and_secrets_move_as_the_page_says(addresses: list[str], tmp_path: Path) -> None:
    blocks = re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)
    choose, *copy = blocks
    old, new = addresses
    choose = choose.replace("https://old.example.com:8200", f"http://{old}").replace(
        "https://10.0.0.1:8200", f"http://{new}"
    )
    before = """
        echo 'path "a" { capabilities = ["read"] }' | old conclave policy write reader -
        old conclave kv put secret/top "text=two words"
        echo '{"nested": {"list": [1, "ü"]}}' | old conclave kv put "secret/folder/with a space" -
        old conclave kv put secret/gone x=1
        old conclave kv delete secret/gone
    """
    after = """
        new conclave policy read reader
        new conclave kv get -field=text secret/top
        new conclave kv get -field=nested "secret/folder/with a space"
        new conclave kv list secret
    """

    done = subprocess.run(
        ["bash", "-ec", "\n".join(["OLD_TOKEN=root NEW_TOKEN=root", choose, before, *copy, after])],
        capture_output=True,
        text=True,
        check=False,
        env=environment(tmp_path),
        cwd=tmp_path,
    )

    assert done.returncode == 0, done.stdout + done.stderr
    for expected in ('path "a"', "two words", "map[list:[1 ü]]"):
        assert expected in done.stdout, done.stdout
    assert done.stdout.endswith("folder/\ntop\n")

"""The shell blocks of the pages about engines, typed in their order, with a PostgreSQL in the place of db.example.com."""

import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.processes.nodes import conclave, environment, free_ports, wait_until
from tests.support.servers import PostgresServer, postgres_server

DOCS = Path(__file__).resolve().parents[3] / "docs"


@pytest.fixture
def database() -> Iterator[PostgresServer]:
    with postgres_server() as server:
        yield server


@pytest.mark.parametrize(
    ("page", "shown"),
    [("guides/secrets/totp.md", r"valid +true"), ("guides/secrets/databases.md", r"\n v-\S+ +\| 20\d\d-")],
)
def test_the_commands_on_the_page_work_as_they_stand(
    page: str, shown: str, database: PostgresServer, tmp_path: Path
) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    blocks = re.findall(r"^```sh\n(.*?)^```", (DOCS / page).read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)
    script = "\n".join(["set -eu", *blocks]).replace("db.example.com:5432", f"127.0.0.1:{database.port}")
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
            ["bash", "-c", script],
            capture_output=True,
            text=True,
            check=False,
            env=environment(
                tmp_path, VAULT_ADDR=f"http://{address}", VAULT_TOKEN="root",
                PGHOST="127.0.0.1", PGPORT=str(database.port), PGUSER=database.ADMIN[0], PGPASSWORD=database.ADMIN[1],
            ),
        )  # fmt: skip
    finally:
        server.send_signal(signal.SIGTERM)
        server.wait(30)

    assert done.returncode == 0, done.stdout + done.stderr + log.read_text()
    assert re.search(shown, done.stdout), done.stdout
    assert database.ask("SELECT count(*) FROM pg_roles WHERE rolname LIKE 'v-%'") == "0"
    assert database.ask("SELECT 1", ("conclave", "first")) is None  # nobody else knows its password

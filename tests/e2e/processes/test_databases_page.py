"""The shell blocks of the guide to databases, run in their order, with a PostgreSQL in the place of db.example.com."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.agent.stand import dev_server
from tests.support.harness import conclave, environment
from tests.support.servers import postgres_server

pytestmark = pytest.mark.programs("psql")

PAGE = Path(__file__).resolve().parents[3] / "docs" / "guides/secrets/databases.md"


@pytest.mark.slow
def test_the_commands_create_and_revoke_an_account(tmp_path: Path) -> None:
    script = "\n".join(re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE))

    with postgres_server() as database, dev_server(conclave(), tmp_path) as server:
        user, password = database.ADMIN
        access = {"PGHOST": "127.0.0.1", "PGPORT": str(database.port), "PGUSER": user, "PGPASSWORD": password}
        done = subprocess.run(
            ["bash", "-euc", script.replace("db.example.com:5432", f"127.0.0.1:{database.port}")],
            capture_output=True,
            text=True,
            check=False,
            env=environment(tmp_path, VAULT_ADDR=server.address, VAULT_TOKEN="root", **access),
        )

        assert done.returncode == 0, done.stdout + done.stderr
        assert re.search(r"\n v-\S+ +\| 20\d\d-", done.stdout), done.stdout
        assert database.ask("SELECT count(*) FROM pg_roles WHERE rolname LIKE 'v-%'") == "0"
        assert database.ask("SELECT 1", ("conclave", "first")) is None  # nobody else knows its password

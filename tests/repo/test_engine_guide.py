"""The examples in docs/internals/writing-an-engine.md work."""

import asyncio
import importlib.util
import pkgutil
import re
import sys
from pathlib import Path
from types import ModuleType

import pytest

from conclave import sdk
from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.sdk import Engine, Response
from tests.clients import auth_of, client, rejection
from tests.support.fakes import data_of

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "internals" / "writing-an-engine.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"^`([\w/]+\.py)`:\n\n```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE))


@pytest.fixture
def examples(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, ModuleType]:
    """Return the modules on the page by their paths, with each engine in its registry."""
    modules = {}
    for path, source in FILES.items():
        file = tmp_path / Path(path).name
        file.write_text(source, encoding="utf-8")
        name = f"guide_{file.stem}"
        spec = importlib.util.spec_from_file_location(name, file)
        assert spec is not None
        assert spec.loader is not None
        modules[path] = module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, name, module)
        spec.loader.exec_module(module)
        for kind in vars(module).values():
            if isinstance(kind, type) and issubclass(kind, Engine) and kind is not Engine:
                monkeypatch.setitem(METHODS if path.startswith("conclave/methods/") else ENGINES, kind.type, kind)
    return modules


def test_the_example_of_a_test_passes(examples: dict[str, ModuleType]) -> None:
    tests = [
        each for name, each in vars(examples["tests/engines/test_greetings.py"]).items() if name.startswith("test_")
    ]

    assert len(tests) == 2
    for test in tests:
        test()


@pytest.mark.usefixtures("examples")
def test_the_example_that_waits_responds_with_its_last_step() -> None:
    with client() as vault:
        vault.write("sys/mounts/fingerprints", {"type": "fingerprints"})

        response = data_of(vault.write("fingerprints/inputs/a", {"text": "x"}))
        wrapped = vault.write("fingerprints/inputs/a", {"text": "x"}, wrap_ttl_seconds=60)

    assert len(response["fingerprint"]) == 128
    assert isinstance(wrapped, Response)
    assert wrapped.data is None
    assert wrapped.wrap_info is not None


@pytest.mark.usefixtures("examples")
def test_the_example_of_a_record_with_a_lease_removes_it_when_the_lease_expires() -> None:
    with client() as vault:
        vault.write("sys/mounts/tickets", {"type": "tickets"})
        number = data_of(vault.write("tickets/issue", {"ttl": "2m"}))["number"]

        vault.pass_time(119)
        assert vault.data(f"tickets/valid/{number}") == {"number": number}

        vault.pass_time(2)
        assert rejection(vault.read(f"tickets/valid/{number}")).startswith("NotFound")


class Chat:
    """The chat server of the example, on a loopback port of its own."""

    def __init__(self) -> None:
        self.guests: set[str] = set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := await reader.readline():
            command, name, *_ = line.decode().split()
            self.guests = self.guests | {name} if command == "add" else self.guests - {name}
            writer.write(b"done\n")
        writer.close()


@pytest.mark.usefixtures("examples")
def test_the_example_that_creates_external_accounts_removes_them_with_their_leases() -> None:
    with client() as vault:
        chat = Chat()
        server = vault.run(asyncio.start_server(chat.serve, "127.0.0.1", 0))
        host, port = server.sockets[0].getsockname()
        vault.write("sys/mounts/guests", {"type": "guests"})
        vault.write("guests/config", {"host": host, "port": port})

        created = vault.read("guests/creds")
        assert isinstance(created, Response)
        assert created.lease is not None
        assert chat.guests == {data_of(created)["username"]}
        vault.write("sys/leases/renew", {"lease_id": created.lease.lease_id})
        vault.write("sys/leases/revoke", {"lease_id": created.lease.lease_id})

        assert chat.guests == set()
        vault.delete("sys/mounts/guests")
        server.close()
        vault.run(server.wait_closed())


@pytest.mark.usefixtures("examples")
def test_the_example_of_an_auth_method_gives_tokens_that_can_be_renewed_while_the_badge_is_there() -> None:
    with client() as vault:
        vault.write("sys/auth/badge", {"type": "badge"})
        vault.write("auth/badge/badges/7", {"owner": "ada", "policies": ["reader"], "ttl": "2h"})

        auth = auth_of(vault.write("auth/badge/login", {"number": "7"}, token=""))

        assert auth.policies == ["default", "reader"]
        assert auth_of(vault.write("auth/token/renew-self", token=auth.client_token)).lease_duration == 7200
        assert "unknown badge" in rejection(vault.write("auth/badge/login", {"number": "8"}, token=""))


def test_every_example_of_python_is_a_file_that_is_tried() -> None:
    assert PAGE.count("```python") == len(FILES) == 6


def test_the_table_names_exactly_the_modules_and_packages_of_the_sdk() -> None:
    table = PAGE.partition("| in `conclave.sdk` |")[2].partition("\n\n")[0]

    named = [name for row in table.splitlines()[2:] for name in re.findall(r"`(\w+)`", row.split("|")[1])]

    assert sorted(named) == sorted(module.name for module in pkgutil.iter_modules(sdk.__path__))


def test_every_name_of_the_index_is_in_the_files_of_its_row() -> None:
    rows = [row.split("|") for row in PAGE.partition("| for | names | file |")[2].strip().splitlines()[1:]]
    missing = []

    for _, _, names, files, _ in rows:
        paths = [ROOT / "conclave" / "sdk" / file for file in re.findall(r"`(.+?)`", files)]
        words = {word for path in paths for word in re.findall(r"\w+", path.read_text(encoding="utf-8"))}
        missing += [name for name in re.findall(r"`(.+?)`", names) if name not in words]

    assert rows
    assert missing == []


def test_every_path_that_the_page_names_exists() -> None:
    named = set(re.findall(r"`((?:conclave|cluster|tests)/[\w/.]+)`", PAGE)) - set(FILES)

    assert {path for path in named if not (ROOT / path).exists()} == set()

"""Logins, leases and files over time: the workers take their steps by hand, on a clock that the test moves."""

import time
from pathlib import Path
from typing import Any

import pytest

from conclave.agent import config
from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.errors import AgentError
from conclave.agent.intervals import current_seconds
from conclave.agent.metrics import Metrics
from conclave.agent.templates.programs import Commands
from conclave.agent.templates.runner import Templates
from conclave.agent.templates.sources import Sources
from tests.agent.stand import upstream
from tests.support.outside import Asked, HttpResponse, OutsideServer


class World:
    """An agent, and a server whose accounts are leased for 100 s and end after 300 s."""

    def __init__(self, stub: OutsideServer, directory: Path) -> None:
        self.now = 0.0
        self.is_down = False
        self.token_seconds = 0
        self.logins = 0
        self.accounts: list[float] = []
        self.file = directory / "out"
        self.credential = directory / "jwt"
        self.credential.write_text("jwt")
        self._upstream = upstream(stub.address)
        stub.respond = self._respond

    def start(self, *, gives_up: bool = False, runs_once: bool = False, **keys: Any) -> None:
        keys.setdefault("contents", '{{ (secret "db/creds/a").Data.n }}')
        settings = config.Config(
            template=(config.FileTemplate(destination=str(self.file), **keys),),
            template_config=config.TemplateConfig(exit_on_retry_failure=gives_up),
            exit_after_auth=runs_once,
        )
        metrics, method = Metrics(""), config.Method("kubernetes", config.Kubernetes("a", str(self.credential)))
        auth = AutoAuth(config.AutoAuth(method), self._upstream, metrics)
        commands, sources = Commands(metrics, gives_up=gives_up), Sources(settings, auth, self._upstream, metrics)
        self._workers = (auth, Templates(settings, auth, sources, commands, None, metrics), commands)
        self.text_at(0)

    def text_at(self, moment: float) -> str:
        while (due_at := min(worker.step() for worker in self._workers)) <= moment:
            self.now = max(due_at, self.now)
        self.now = moment
        return self.file.read_text() if self.file.exists() else ""

    def _respond(self, asked: Asked) -> HttpResponse:
        if self.is_down:
            return 503, {"errors": ["Vault is sealed"]}
        lease = {"lease_id": "db/1", "renewable": True, "lease_duration": 100}
        match asked.path:
            case "/v1/auth/kubernetes/login":
                self.logins += 1
                return 200, {"auth": {"client_token": f"t{self.logins}", "lease_duration": self.token_seconds}}
            case "/v1/db/creds/a":
                self.accounts.append(self.now)
                return 200, {**lease, "data": {"n": len(self.accounts)}}
            case "/v1/sys/leases/renew":
                return 200, {**lease, "lease_duration": int(min(100, self.accounts[-1] + 300 - self.now))}
        return 404, {"errors": []}


@pytest.fixture
def world(stub: OutsideServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    made = World(stub, tmp_path)
    monkeypatch.setattr(time, "time", lambda: made.now)
    return made


def test_a_lease_is_renewed_and_replaced_before_its_end(world: World) -> None:
    world.start()

    assert [world.text_at(moment) for moment in (270, 290)] == ["1", "2"]


@pytest.mark.parametrize(("outage_seconds", "account"), [(70, "1"), (500, "2")])
def test_an_outage_keeps_the_file_and_if_possible_the_lease(world: World, outage_seconds: int, account: str) -> None:
    world.start()

    world.is_down = True
    during = world.text_at(outage_seconds)
    world.is_down = False

    assert (during, world.text_at(outage_seconds + 61)) == ("1", account)


def test_a_new_token_brings_new_leases(world: World) -> None:
    world.token_seconds = 50
    world.start()

    assert (world.text_at(45), world.logins) == ("2", 2)


def test_the_agent_gives_up_if_asked_to(world: World) -> None:
    world.start(gives_up=True)
    world.is_down = True

    with pytest.raises(AgentError, match="503 Vault is sealed"):
        world.text_at(1000)


def test_a_change_waits_and_keeps_the_mode_and_a_backup(world: World) -> None:
    world.start(wait=config.Wait(10), backup=True)
    world.file.chmod(0o600)

    assert [world.text_at(moment) for moment in (285, 295)] == ["1", "2"]
    assert world.file.with_suffix(".bak").read_text() == "1"
    assert {file.stat().st_mode & 0o777 for file in world.file.parent.glob("out*")} == {0o600}


def test_a_local_file_is_followed(world: World) -> None:
    world.start(contents='{{ file "' + str(world.credential) + '" }}')

    world.credential.write_text("new")

    assert world.text_at(3) == "new"


def test_a_command_that_removes_its_file_does_not_loop(world: World, tmp_path: Path) -> None:
    world.start(command=(f"rm {world.file}; echo ran >> {tmp_path}/runs",))

    assert [world.text_at(moment) for moment in (10, 20, 50)] == ["", "", ""]
    assert (tmp_path / "runs").read_text() == "ran\n"


def test_the_spew_functions_render_and_print_nothing(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    world.start(contents='{{ spew_dump 1 2 }}{{ spew_printf "%v" 3 }}{{ spew_sdump 4 }}{{ spew_sprintf "%v" 5 }}')

    assert (world.text_at(0), capsys.readouterr().out) == ("4\n5", "")


@pytest.mark.parametrize("contents", ["{{ nope }}", "{{ if }}"])
def test_a_syntax_error_ends_only_an_agent_that_runs_once(world: World, contents: str) -> None:
    world.start(contents=contents)
    world.start(runs_once=True, contents='{{ secret "not/yet" }}')

    with pytest.raises(AgentError):
        world.start(runs_once=True, contents=contents)


@pytest.mark.parametrize("command", [(), ("true",)])
def test_a_deleted_file_comes_back_although_no_read_is_due(world: World, command: tuple[str, ...]) -> None:
    world.start(contents="fixed", command=command)

    world.file.unlink()

    assert world.text_at(config.TemplateConfig().static_seconds) == "fixed"


def test_a_deleted_file_comes_back(world: World) -> None:
    world.start()

    world.file.unlink()

    assert world.text_at(70) == "1"


@pytest.mark.parametrize(
    ("command", "seconds", "message"), [("exit 3", 30, "code 3"), ("sleep 60", 0.01, "did not finish")]
)
def test_a_failed_command_is_an_error(world: World, command: str, seconds: float, message: str) -> None:
    with pytest.raises(AgentError, match=message):
        world.start(gives_up=True, command=(command,), command_timeout_seconds=seconds)


@pytest.mark.parametrize(
    ("response", "is_static", "seconds"),
    [
        ({"lease_duration": 2764800}, True, 270),
        ({"lease_duration": 10}, True, 9),
        ({"lease_duration": 1000, "lease_id": "a"}, False, 900),
        ({"data": {"ttl": 59, "rotation_period": 100}}, False, 60),
        ({"data": {"certificate": "c", "expiration": 2100}}, False, 1800),
        ({"data": {"secret_id": "s", "secret_id_ttl": 100}}, False, 90),
    ],
)
def test_each_kind_of_secret_has_its_interval(response: dict[str, Any], is_static: bool, seconds: int) -> None:
    assert current_seconds(response, 100, is_static=is_static) == pytest.approx(seconds, rel=0.06)

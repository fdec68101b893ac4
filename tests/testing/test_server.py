"""`conclave.sdk.testing`, as the author of a plugin uses it."""

import asyncio
import re
import subprocess
import sys
import time

import pytest
from msgspec import Struct

from conclave.engines import DATABASES
from conclave.engines import REGISTRY as ENGINES
from conclave.sdk import (
    Engine,
    InternalError,
    InvalidRequest,
    Login,
    NotFound,
    PermissionDenied,
    Response,
    TokenParameters,
    Unavailable,
    operation,
)
from conclave.sdk.databases import Plugin
from conclave.sdk.testing import Client, Server
from tests.support.source import ROOT

HOUR_NS = 3600 * 10**9


class Guest(Struct, frozen=True):
    name: str = ""


class Query(Struct):
    is_on: bool = False
    names: list[str] = []
    count: int = 0


class Outside:
    """An external system, which is slower than any number of iterations of the event loop."""

    def __init__(self):
        self.guests, self.error, self.closed = set(), None, 0

    def remove(self, name):
        time.sleep(0.001)
        if self.error:
            raise self.error
        self.guests.discard(name)

    async def aclose(self):
        self.closed += 1


def guests_of(outside):
    class Guests(Engine):
        type = "guests"
        calls_outside = True
        swept = "notes/"

        @operation("creds/{name}", read=True, writes=True)
        async def invite(self, ctx, name):
            lease = await ctx.begin_lease(Guest(name), ttl_seconds=60)
            ctx.resource("outside", Guest(), lambda _: outside).guests.add(name)
            return Response({"guest": Guest(name), "pair": (1, 2)}, lease=lease)

        @operation("echo", read=Query, delete=Query, patch=Query)
        def echo(self, _ctx, body):
            return Response(body)

        @operation("notes", update=True)
        def note(self, ctx):
            for number in range(500):
                ctx.storage.put(f"notes/{number}", b"")
            ctx.schedule("tick", ctx.now_ns + HOUR_NS)
            return Response()

        @operation("storage", list=True)
        def storage(self, ctx):
            return Response({"keys": ctx.storage.list()})

        @operation("broken", read=True)
        def broken(self, _ctx):
            raise KeyError("mine")

        async def end_lease(self, ctx, lease):
            await ctx.call(lambda: outside.remove(lease.read(Guest).name))

        def run_task(self, ctx, task):
            ctx.storage.put(task, b"")

        def sweep(self, storage, path, _now_ns):
            storage.delete(path)

    return Guests


class Anybody(Engine):
    type = "anybody"

    @operation("login", update=True, authenticated=False)
    def login(self, _ctx):
        return Response(login=Login("ada", "ada", TokenParameters(ttl_seconds=60)))


@pytest.fixture
def outside():
    return Outside()


@pytest.fixture
def vault(outside):
    with Server(engines=[guests_of(outside)], methods=[Anybody]) as vault:
        vault.mount("guests")
        yield vault


def test_data_has_the_form_that_a_client_gets(vault):
    assert vault.read("guests/creds/a b").data == {"guest": {"name": "a b"}, "pair": [1, 2]}


def test_each_operation_takes_python_values(vault):
    fields = {"is_on": True, "names": ["a", "b"], "count": 3}

    assert [send("guests/echo", fields).data for send in (vault.read, vault.delete, vault.patch)] == [fields] * 3


def test_a_path_is_checked_as_in_http(vault):
    with pytest.raises(InvalidRequest, match="cannot be printed"):
        vault.read("guests/creds/a\nb")


def test_policies_and_namespaces_apply(vault):
    reader = vault.with_policy('path "guests/echo" { capabilities = ["read"] }')
    vault.write("sys/namespaces/team")

    assert reader.read("guests/echo").data["count"] == 0
    for denied in (lambda: reader.delete("guests/echo"), lambda: vault.with_token("").read("guests/echo")):
        with pytest.raises(PermissionDenied):
            denied()
    with pytest.raises(NotFound):
        vault.in_namespace("team").read("guests/echo")


def test_the_token_of_a_login_expires(vault):
    vault.enable_auth("anybody", "door")
    ada = vault.login("auth/door/login")

    vault.advance(59)
    assert ada.read("auth/token/lookup-self").data["ttl"] == 1

    vault.advance(2)
    with pytest.raises(PermissionDenied):
        ada.read("auth/token/lookup-self")


def test_advancing_waits_for_the_external_system(vault, outside):
    for number in range(100):
        vault.read(f"guests/creds/{number}")
    vault.advance(59)
    assert len(outside.guests) == 100

    vault.advance(2)

    assert outside.guests == set()


def test_advancing_runs_tasks_and_sweeps(vault):
    vault.write("guests/notes")

    vault.advance(3600)

    assert vault.list("guests/storage") == ["tick"]


def test_work_for_an_unreachable_system_is_retried_by_the_next_leader(vault, outside):
    vault.read("guests/creds/ada")
    outside.error = Unavailable("down")
    vault.advance(61)

    vault.fail_over()
    assert (outside.guests, outside.closed) == ({"ada"}, 1)

    outside.error = None
    vault.advance(10)
    assert outside.guests == set()


def test_a_bug_in_a_handler_is_the_cause_of_the_error(vault):
    with pytest.raises(InternalError) as raised:
        vault.read("guests/broken")

    assert repr(raised.value.__cause__) == "KeyError('mine')"
    assert vault.read("guests/echo").data


def test_a_bug_in_the_background_fails_the_test(vault, outside):
    vault.read("guests/creds/ada")
    outside.error = KeyError("mine")

    with pytest.raises(InternalError) as raised:
        vault.advance(61)

    assert raised.value.__cause__ is outside.error


def test_the_clock_starts_at_the_given_time_and_never_goes_back():
    with Server(now_ns=HOUR_NS) as vault:
        vault.advance(1.5)

        assert vault.now_ns == HOUR_NS + 1_500_000_000
        with pytest.raises(ValueError, match="never goes back"):
            vault.advance(-1)


def test_a_closed_server_leaves_nothing_behind(vault, outside):
    vault.read("guests/creds/ada")

    vault.close()

    assert outside.closed == 1
    assert "guests" not in ENGINES
    with pytest.raises(RuntimeError, match="closed"):
        vault.read("guests/echo")


def test_a_plugin_stays_until_its_last_server_is_closed(vault):
    with Server(methods=[Anybody]) as other:
        vault.close()
        other.enable_auth("anybody")

        assert other.login("auth/anybody/login").token


class Nameless(Engine):
    pass


class Usurper(Engine):
    type = "kv"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"engines": [Nameless]}, "Nameless.*needs a name"),
        ({"engines": [Anybody()]}, "not a subclass"),
        ({"engines": [Anybody, Usurper]}, "cannot replace a built-in"),
        ({"engines": [Anybody, guests_of(None), guests_of(None)]}, "same name"),
        ({"engines": [Anybody], "databases": {"mine": Plugin}}, "lacks the methods"),
        ({"engines": [Anybody], "plugins": ["conclave-absent"]}, "is not installed"),
    ],
)
def test_what_a_server_would_reject_is_rejected_and_leaves_nothing_behind(arguments, message):
    with pytest.raises(ValueError, match=message):
        Server(**arguments)

    assert (ENGINES.plugins, DATABASES.plugins) == ({}, {})


def test_a_coroutine_learns_that_it_cannot_create_a_server():
    async def test():
        Server()

    with pytest.raises(RuntimeError, match="has its own event loop"):
        asyncio.run(test())


def test_it_runs_without_pytest():
    program = (
        "import sys; sys.modules['pytest'] = None\n"
        "from conclave.sdk.testing import Server\n"
        "with Server() as vault: vault.mount('kv'); vault.write('kv/a', {'b': 'c'}); print(vault.list('kv'))"
    )

    assert subprocess.check_output([sys.executable, "-W", "error", "-c", program], text=True) == "['a']\n"


def test_pytest_does_not_load_conclave_by_itself():
    assert "pytest11" not in (ROOT / "pyproject.toml").read_text()


def test_the_guide_names_every_public_member(vault):
    guide = (ROOT / "docs/guides/plugins/testing.md").read_text(encoding="utf-8")
    members = {name for name in (*vars(Client), *vars(Server), *vars(vault)) if not name.startswith("_")}

    assert members <= set(re.findall(r"`(\w+)[(`]", guide))

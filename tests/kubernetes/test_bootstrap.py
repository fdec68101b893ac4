"""`operator bootstrap` never creates keys that it cannot store. tests/e2e/chart runs it against real members."""

import io
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from conclave.cli.command import Call
from conclave.cli.commands.bootstrap import bootstrap
from conclave.cli.flags import parse_flags
from conclave.client.errors import CommandError
from tests.kubernetes.api_server import ApiServer
from tests.support.outside import Asked, HttpResponse, OutsideServer, outside_server


def new_member(asked: Asked) -> HttpResponse:
    return 200, {
        "/v1/sys/seal-status": {"initialized": False, "sealed": True},
        "/v1/sys/init": {"keys_base64": ["share-1", "share-2"], "root_token": "hvs.root"},
        "/v1/sys/unseal": {"sealed": False},
    }[asked.path]


@pytest.fixture
def member() -> Iterator[OutsideServer]:
    with outside_server(new_member) as server:
        yield server


def run(*members: OutsideServer) -> str:
    words = ["-secret=shop/keys", "-wait=0", *(each.address for each in members)]
    values, arguments, _ = parse_flags(bootstrap.all_flags, words, {})
    text = io.StringIO()
    bootstrap.run(Call(values, arguments, environment={"VAULT_TOKEN": "none"}, stdin=text, stdout=text, stderr=text))
    return text.getvalue()


def writes(member: OutsideServer) -> list[str]:
    return [each.path for each in member.asked if each.method != "GET"]


def test_the_keys_outlast_an_outage_of_the_api_server_and_are_never_shown(
    api: ApiServer, member: OutsideServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def respond(asked: Asked) -> HttpResponse:
        api.failing = {"PATCH"} if asked.path == "/v1/sys/init" else set()
        return new_member(asked)

    member.respond = respond
    monkeypatch.setattr("time.sleep", lambda _: api.failing.clear())

    output = run(member)

    assert json.loads(api.secret("keys")["init.json"])["unseal_keys_b64"] == ["share-1", "share-2"]
    assert writes(member) == ["/v1/sys/init", "/v1/sys/unseal"]
    assert [word in output for word in ("not stored yet", "share-1", "hvs.root")] == [True, False, False]


def test_the_keys_of_an_earlier_cluster_are_kept(api: ApiServer, member: OutsideServer) -> None:
    api.add("Secret", "keys", stringData={"init.json": "old"})

    with pytest.raises(CommandError, match="is not empty"):
        run(member)

    assert (writes(member), api.secret("keys")) == ([], {"init.json": b"old"})


def test_nothing_is_initialized_without_the_right_to_store(
    api: ApiServer, member: OutsideServer, tmp_path: Path
) -> None:
    api.write_credentials(tmp_path, "nobody")

    with pytest.raises(CommandError, match="nobody cannot create secrets"):
        run(member)

    assert writes(member) == []


def test_nothing_is_initialized_while_a_member_fails(member: OutsideServer) -> None:
    with outside_server(lambda _: (502, {})) as other, pytest.raises(CommandError, match="502"):
        run(member, other)

    assert writes(member) == []


def test_a_new_pod_in_an_old_cluster_is_not_initialized(member: OutsideServer) -> None:
    with outside_server(lambda _: (200, {"initialized": True})) as other:
        output = run(member, other)

    assert (output, writes(member)) == ("The cluster is initialized already.\n", [])

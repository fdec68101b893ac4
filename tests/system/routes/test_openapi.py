"""OpenAPI and help, as generated from the declarations."""

import json
from typing import Any

import msgspec
import pytest

from conclave.engines import REGISTRY as ENGINES
from conclave.engines.kv.v2 import Kv
from conclave.methods import REGISTRY as METHODS
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NotFound, PermissionDenied
from conclave.system.routes import openapi
from conclave.system.routes.specs import PIECE
from tests.clients import client
from tests.support.fakes import FakeVault, data_of, on_loop, request_for, started_vault, until


@pytest.mark.parametrize("engine", [*ENGINES.values(), *METHODS.values()])
def test_every_declared_path_is_described(engine: type) -> None:
    described = openapi.engine_paths("mount/", engine)

    for declared in engine.declarations():  # type: ignore[attr-defined]  # all of them are engines
        item = described["/mount/" + declared.pattern.replace("...", "")]
        assert any(method in item for method in ("get", "post", "patch", "delete"))


def test_fields_of_a_write_are_the_properties_of_its_body() -> None:
    item = openapi.engine_paths("secret/", Kv)["/secret/metadata/{path}"]

    properties = item["post"]["requestBody"]["content"]["application/json"]["schema"]["properties"]

    assert properties["max_versions"]["type"] == "integer"
    assert properties["delete_version_after"]["format"] == "seconds"
    assert properties["custom_metadata"]["type"] == "object"


def test_help_names_operations_and_parameters() -> None:
    text = openapi.help_text(Kv, "data/app")

    assert text is not None
    assert "version (integer)" in text
    assert "read:" in text


def test_help_on_the_mount_lists_its_paths() -> None:
    text = openapi.help_text(Kv, "")

    assert text is not None
    assert "metadata/{path}" in text


async def described(vault: FakeVault, **more: Any) -> dict[str, Any]:
    """Return the paths of the document that a caller gets."""
    outcome = await vault.read("sys/internal/specs/openapi", **more)
    assert isinstance(outcome, Response)
    assert outcome.raw is not None
    return json.loads(outcome.raw)["paths"]  # type: ignore[no-any-return]


@on_loop
async def test_a_caller_is_shown_the_mounts_that_its_token_reaches() -> None:
    async with started_vault() as vault:
        await vault.write("sys/policies/acl/p", {"policy": 'path "secret/*" { capabilities = ["read"] }'})
        made = await vault.write("auth/token/create", {"policies": ["p"], "no_default_policy": True})
        token = made.auth.client_token  # type: ignore[union-attr]

        everything = await described(vault)
        some = await described(vault, token=token)
        nothing = await described(vault, token="")

        assert "/sys/mounts" in everything
        assert {path.split("/")[1] for path in some} == {"secret"}
        assert nothing == {}


@on_loop
async def test_help_needs_a_token_and_a_path_that_exists() -> None:
    async with started_vault() as vault:
        helped = data_of(await vault.read("sys/internal/help/secret/data/app"))

        assert helped["help"].startswith("Request:        data/app")
        assert isinstance(await vault.read("sys/internal/help/secret/data/app", token=""), PermissionDenied)
        assert isinstance(await vault.read("sys/internal/help/nowhere/x"), NotFound)


@on_loop
async def test_others_are_answered_while_thousands_of_mounts_are_described() -> None:
    async with started_vault() as vault:
        for number in range(2 * PIECE):
            await vault.mount(f"m{number}/", "kv")
        answered: list[str] = []

        for path in ("sys/internal/specs/openapi", "secret/config"):
            vault.start(request_for(Operation.READ, path, token=vault.root)).add_done_callback(
                lambda _, path=path: answered.append(path)  # type: ignore[misc]  # bound now
            )
        await until(lambda: len(answered) == 2)

        assert answered == ["secret/config", "sys/internal/specs/openapi"]
        assert "/m255/{path}" in await described(vault)


@on_loop
async def test_the_path_of_a_mount_can_be_a_parameter() -> None:
    async with started_vault() as vault:
        item = (await described(vault, query={"generic_mount_paths": "true"}))["/{secret_mount_path}/data/{path}"]

        assert [parameter["name"] for parameter in item["parameters"]] == ["path", "secret_mount_path"]


def test_a_listener_can_hide_the_version_from_clients_without_a_token() -> None:
    with client() as vault:
        responses: list[Any] = [
            vault.read("sys/internal/specs/openapi", token=token, redacted=("version",))
            for token in ("", vault.fake.root)
        ]

        assert [bool(msgspec.json.decode(each.raw)["info"]["version"]) for each in responses] == [False, True]

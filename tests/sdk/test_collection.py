"""The handlers that a collection derives, and the paging of all lists."""

from collections.abc import Iterator

import pytest
from msgspec import Struct, structs

from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.sdk import Collection, Context, Engine, Page, Response, exists_in, operation
from conclave.sdk.collection import item_patterns
from conclave.system.routes.whole import System
from tests.clients import Client, client, is_done, rejection
from tests.support.fakes import data_of


class Pet(Struct):
    legs: int = 4


PETS = Collection("pets/{pet}", "pet", Pet, str.lower)


class Pets(Engine):
    type = "pets"
    exists = exists_in(PETS)
    read = PETS.reader("Return a pet.", structs.asdict)
    delete = PETS.deleter("Delete a pet.")
    names = PETS.lister("List the pets.")

    @operation("pets/{pet}", update=Pet)
    def write(self, ctx: Context, pet: str, body: Pet) -> Response:
        ctx.storage.put(PETS.path(pet), body)
        return Response()


class MissedPets(Pets):
    def delete(self, ctx: Context, pet: str) -> Response:
        ctx.warn("missed")
        return super().delete(ctx, pet)


@pytest.fixture
def vault() -> Iterator[Client]:
    with client({"pets": MissedPets()}) as started:
        for kind in ("pets", "rabbitmq", "kubernetes", "database"):
            assert is_done(started.write(f"sys/mounts/{kind}", {"type": kind}))
        yield started


def test_a_record_is_found_by_its_stored_name(vault: Client) -> None:
    vault.write("pets/pets/Rex", {"legs": 3})

    assert vault.data("pets/pets/REX") == {"legs": 3}
    assert vault.keys("pets/pets") == ["rex"]


def test_a_subclass_extends_a_derived_handler(vault: Client) -> None:
    vault.write("pets/pets/rex")

    assert vault.delete("pets/pets/REX") == Response(warnings=["missed"], mount_type="pets")
    assert rejection(vault.read("pets/pets/rex")) == rejection(vault.list("pets/pets")) == "NotFound"


def test_the_capability_create_does_not_change_a_record(vault: Client) -> None:
    vault.write("sys/policies/acl/new", {"policy": 'path "pets/*" { capabilities = ["create"] }'})
    token = vault.new_token(policies=["new"]).client_token

    assert is_done(vault.write("pets/pets/rex", token=token))
    assert rejection(vault.write("pets/pets/REX", token=token)).startswith("PermissionDenied")


@pytest.mark.parametrize("pattern", ["pets", "pets/{pet}/food", "{owner}/{pet}"])
def test_a_pattern_must_end_in_its_only_placeholder(pattern: str) -> None:
    with pytest.raises(TypeError, match="only placeholder"):
        Collection(pattern, "pet", Pet)


def test_collections_are_found_with_and_without_derived_handlers() -> None:
    assert item_patterns(Pets) == {"pets": "pets/{pet}"}
    assert item_patterns(ENGINES["ssh"]) == {"issuers": "issuer/{issuer_ref}", "roles": "roles/{name}"}


def test_every_list_that_has_names_takes_a_page() -> None:
    engines: list[type[Engine]] = [*ENGINES.values(), *METHODS.values(), System]

    unpaged = {
        each.handler_name
        for engine in engines
        for each in engine.declarations()
        if each.operation.is_listing and not issubclass(each.fields or object, Page)
    }

    assert unpaged == {"find_redirect", "list_runtimes", "wrong_list"}


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("database/roles", {"db_name": "db", "creation_statements": "SELECT 1"}),
        ("kubernetes/roles", {"allowed_kubernetes_namespaces": "*", "service_account_name": "app"}),
        ("rabbitmq/roles", {"tags": "management"}),
        ("identity/entity/name", {}),
        ("sys/namespaces", {}),
        ("sys/policies/acl", {"policy": 'path "a" { capabilities = ["read"] }'}),
    ],
)
def test_pages_add_up_to_the_whole_list(vault: Client, path: str, fields: dict[str, str]) -> None:
    for name in "zab":
        vault.write(f"{path}/{name}", fields)
    names = sorted(vault.keys(path))

    pages = [vault.keys(path, query={"after": after, "limit": "1"}) for after in ["", *names[:-1]]]

    assert pages == [[name] for name in names]
    assert rejection(vault.list(path, query={"after": names[-1]})) == "NotFound"


def test_a_page_describes_only_its_own_names(vault: Client) -> None:
    detailed = data_of(vault.list("sys/policies/detailed/acl", query={"limit": "1"}))
    older = data_of(vault.list("sys/policy", query={"limit": "1"}))

    assert list(detailed["key_info"]) == detailed["keys"] == older["policies"] == older["keys"] == ["default"]


@pytest.mark.parametrize("limit", ["x", "1.5", "9" * 19])
def test_a_malformed_limit_is_rejected_after_the_policies_are_checked(vault: Client, limit: str) -> None:
    token, query = vault.new_token(policies=["default"]).client_token, {"limit": limit}

    assert rejection(vault.list("sys/policies/acl", query=query)).startswith("InvalidRequest")
    assert rejection(vault.list("sys/policies/acl", query=query, token=token)).startswith("PermissionDenied")

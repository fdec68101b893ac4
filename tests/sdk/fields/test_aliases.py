"""A field keeps its marks, its limits and its conversion if its type is a `type` alias."""

from typing import Annotated, NewType

import pytest
from msgspec import Meta, Struct, defstruct

from conclave.sdk import Context, Engine, Response, operation
from conclave.sdk.engine import Operation
from conclave.sdk.engine.checks import check_complete
from conclave.sdk.fields.descriptions import fields_of
from conclave.sdk.fields.marks import confidential, needs, normalized
from conclave.sdk.formats import Seconds
from tests.clients import client, rejection
from tests.support.fakes import data_of
from tests.support.features import Planned

type Owner = Annotated[str, needs(Planned.NEW)]
type Host = Annotated[str, normalized(str.lower, only_denies=True)]
type Hidden[T] = Annotated[T, confidential()]
type Count = Annotated[int, Meta(ge=1)]
type Lifetime = Seconds | None


class Settings(Struct):
    owner: Owner = ""
    host: Annotated[Host, Meta(description="Where to connect.")] = ""
    phrase: Hidden[str] = ""
    count: Count = 1
    ttl: Lifetime = None
    deputy: Owner | None = None
    pin: Hidden[str] | None = None
    mirror: Host | None = None


class Aliased(Engine):
    type = "aliased"

    @operation("config", update=Settings)
    def write(self, ctx: Context, body: Settings) -> Response:
        del ctx
        return Response({"count": body.count, "ttl": body.ttl})


@pytest.fixture
def vault():
    with client({"aliased": Aliased()}) as started:
        started.write("sys/mounts/m", {"type": "aliased"})
        yield started


@pytest.mark.parametrize("name", ["owner", "deputy"])
def test_a_field_waits_for_its_feature(vault, name):
    vault.fake.replica.recorded_version = Planned.NEW.version - 1

    assert f"'{name}' can be used once" in rejection(vault.write("m/config", {name: "ann"}))


@pytest.mark.parametrize("name", ["host", "mirror"])
def test_a_policy_denies_each_spelling_of_a_value(vault, name):
    rule = 'path "m/config" { capabilities = ["create", "update"], denied_parameters = { host = ["db"] } }'
    vault.write("sys/policies/acl/p", {"policy": rule.replace("host", name)})
    token = vault.new_token(policies=["p"]).client_token

    assert "permission denied" in rejection(vault.write("m/config", {name: "DB"}, token=token))
    assert data_of(vault.write("m/config", {name: "other"}, token=token))
    assert data_of(vault.write("m/config", {name: None}, token=token))


def test_a_secret_stays_confidential():
    assert [each.name for each in fields_of(Settings) if each.is_confidential] == ["phrase", "pin"]


@pytest.mark.parametrize(
    "kind", [list[Host], dict[str, Owner] | None, NewType("Name", Annotated[str, needs(Planned.NEW)])]
)
def test_a_mark_that_nothing_would_read_is_rejected(kind):
    with pytest.raises(TypeError, match="put it on the whole field"):
        check_complete("route", Operation.UPDATE, defstruct("Fields", [("hosts", kind)]))


def test_values_are_converted_and_checked(vault):
    assert data_of(vault.write("m/config", {"count": "2", "ttl": "1m"})) == {"count": 2, "ttl": 60}
    assert "count" in rejection(vault.write("m/config", {"count": 0}))

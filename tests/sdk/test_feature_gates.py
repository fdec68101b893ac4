"""During an upgrade, only the features of the newer version wait."""

from pathlib import Path
from types import SimpleNamespace
from typing import Annotated

import pytest
from msgspec import Meta, Struct

from conclave import sdk
from conclave.cluster.features import PROTOCOL
from conclave.sdk.engine import Context, Engine, Response, operation
from conclave.sdk.errors import Unavailable
from conclave.sdk.fields.marks import needs
from tests.clients import client, rejection
from tests.support.features import Planned


class Settings(Struct):
    name: str = ""
    ranges: Annotated[list[str] | None, needs(Planned.NEW)] = None
    size: Annotated[int, needs(Planned.NEW)] = 100


class Marked(Engine):
    type = "marked"

    @operation("config", update=Settings)
    def write(self, ctx: Context, body: Settings) -> Response:
        return Response({"name": body.name, "is_upgraded": ctx.is_upgraded})


@pytest.fixture
def vault():
    with client({"marked": Marked()}) as started:
        started.write("sys/mounts/m", {"type": "marked"})
        yield started


def set_version(vault, version):
    vault.fake.replica.cluster_version = lambda: version


def test_a_marked_field_waits_for_its_cluster_version(vault):
    set_version(vault, Planned.NEW.version - 1)

    outcome = vault.write("m/config", {"ranges": ["10.0.0.0/8"]})

    assert isinstance(outcome, Unavailable)
    assert str(outcome) == (
        "'ranges' can be used once every node of the cluster is upgraded, "
        "and `conclave operator upgrade finish` has run"
    )


@pytest.mark.parametrize("fields", [{"name": "a"}, {"ranges": []}, {"size": 100}])
def test_empty_and_default_values_do_not_wait(vault, fields):
    set_version(vault, Planned.NEW.version - 1)

    assert vault.write("m/config", fields).data["is_upgraded"] is False


def test_an_engine_with_a_feature_waits_for_it():
    class New(Marked):
        feature = Planned.NEW

    with client({"new": New()}) as vault:
        set_version(vault, Planned.NEW.version - 1)

        assert "the new feature can be used once" in rejection(vault.write("sys/mounts/new", {"type": "new"}))


def test_a_marked_field_is_taken_after_the_upgrade(vault):
    assert vault.write("m/config", {"ranges": ["10.0.0.0/8"]}).data["is_upgraded"] is True


@pytest.mark.parametrize(("version", "kept"), [(Planned.NEW.version - 1, ""), (PROTOCOL, "text")])
def test_the_field_for_contributors_is_dropped_with_a_warning_until_the_upgrade(version, kept):
    guide = (Path(__file__).parents[2] / "CONTRIBUTING.md").read_text().partition("## A new field")[2]
    features = SimpleNamespace(KEY_DESCRIPTIONS=Planned.NEW)
    names = vars(sdk) | {"Annotated": Annotated, "Meta": Meta, "Struct": Struct, "Feature": features}
    exec("class Fields(Struct):\n" + guide.partition("```python\n")[2].partition("```")[0], names)
    fields = names["Fields"]

    class Described(Engine):
        type = "described"

        @operation("key", update=fields)
        def write(self, ctx, body):
            del ctx
            return Response({"description": body.description})

    with client({"described": Described()}) as vault:
        vault.write("sys/mounts/m", {"type": "described"})
        set_version(vault, version)

        written = vault.write("m/key", {"description": "text"})

    assert (written.data["description"], bool(written.warnings)) == (kept, not kept)

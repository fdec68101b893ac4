"""What a write accepts, a read returns unchanged: every field of every declaration that has both."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec import Struct, inspect

from conclave.core.contract import Engine, Operation
from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.system.routes import System
from tests.clients import client
from tests.engines.ldap.world import memory_directory
from tests.identity_provider import IdentityProvider
from tests.outside import outside_server
from tests.round_trip.records import ACTIONS, RECORDS, SAMPLES, SECRETS
from tests.round_trip.trials import Record, Trial, guesses

MOUNTS: dict[str, type[Engine]] = {**ENGINES, **{f"auth/{name}": each for name, each in METHODS.items()}, "sys": System}
DECLARED = [(f"{mount}: {each.pattern}", each) for mount, engine in MOUNTS.items() for each in engine.declarations()]
READS = {name for name, each in DECLARED if each.operation is Operation.READ}
WRITES: dict[str, type[Struct]] = {
    name: each.fields for name, each in DECLARED if each.operation is Operation.UPDATE and each.fields is not None
}


@pytest.fixture(scope="module")
def outside() -> Iterator[str]:
    provider = IdentityProvider()
    with outside_server(provider.answer) as server:
        provider.address = server.address
        yield server.address


def batches(record: Record, declared: type[Struct]) -> list[dict[str, list[Any]]]:
    """Return the values to try by field, one batch for each vault: a record that stays would keep earlier values."""
    samples = SAMPLES | record.samples
    values = {
        field: [samples[field]] if field in samples else list(guesses(inspect.type_info(kind)))
        for field, kind in record.types(declared).items()
        if field not in SECRETS | record.unread
    }
    return [values] if record.is_deletable else [{field: each} for field, each in values.items()]


@pytest.mark.parametrize("name", sorted(RECORDS))
def test_a_read_returns_what_a_write_has_accepted(name: str, outside: str, monkeypatch: pytest.MonkeyPatch) -> None:
    record, faults = RECORDS[name], []
    memory_directory(monkeypatch)

    for values in batches(record, WRITES[name]):
        with client() as vault:
            trial = Trial(vault, name.partition(":")[0], record, outside)
            faults += [f"{field}: {fault}" for field in values if (fault := trial.fault(field, values[field]))]

    assert not faults, "\n".join(faults)


def test_every_write_that_can_be_read_is_tried_or_has_a_reason() -> None:
    untried = (WRITES.keys() & READS) - RECORDS.keys()

    assert sorted(untried) == sorted(name for names in ACTIONS.values() for name in names)


def test_the_exceptions_of_a_record_name_its_fields() -> None:
    unknown = {
        (name, field)
        for name, record in RECORDS.items()
        for field in {*record.refused, *record.unread, *record.shown, *record.companions}
        if field not in record.types(WRITES[name])
    }

    assert unknown == set()

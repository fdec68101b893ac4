"""Each recoverable route gets every field back, both in a deleted record and in a changed one."""

from typing import Any

import pytest

from conclave.sdk.engine import Response
from conclave.sdk.errors import NotFound
from tests.clients import client, rejection
from tests.round_trip.records.everything import RECORDS
from tests.round_trip.test_round_trip import MOUNTS, READS, WRITES, batches, confined, outside  # noqa: F401  (fixtures)
from tests.round_trip.trials import Trial
from tests.support.fakes import data_of
from tests.system.loaded_snapshots import loaded

KINDS = {f"{mount}: {each.pattern}": each for mount, engine in MOUNTS.items() for each in engine.recoverable}
NEW_AT_EACH_WRITE = ("version", "modified")
REJECTED = {
    "auth/gcp: role/{name}": {"undo max_jwt_exp", "undo allow_gce_inference"},  # The type of a role is final.
    "aws: roles/{name}": {"undo arn"},  # A legacy role must be deleted first.
    "azure: roles/{name}": {"persist_app"},
}


def settings(trial: Trial) -> dict[str, Any]:
    return {name: value for name, value in trial._read().items() if value and name not in NEW_AT_EACH_WRITE}


def test_every_route_of_a_role_is_declared() -> None:
    roles = {name for name in READS & WRITES.keys() if name.rpartition("/{")[0].endswith(("role", "roles", "roleset"))}

    assert {name for name in roles if name.endswith("}")} <= KINDS.keys() <= READS & WRITES.keys()


@pytest.mark.usefixtures("confined")
@pytest.mark.parametrize("name", sorted(name for name in KINDS.keys() & RECORDS.keys() if not KINDS[name].obstacle))
def test_a_recovered_record_reads_as_before(name: str, outside: str) -> None:  # noqa: F811  (the fixture)
    record, faults = RECORDS[name], {}
    with client() as vault:
        trial = Trial(vault, name.partition(":")[0], record, outside)
        path = trial._read_path()
        data_of(trial._write({}))
        plain, first = settings(trial), vault.run(loaded(vault.fake))
        assert data_of(vault.run(first.read(path.rpartition("/")[0], list="true")))["keys"]
        for field, values in batches(record, WRITES[name])[0].items():
            vault.delete(path)
            writes = (trial._write(record.companions.get(field, {}) | {field: each}) for each in reversed(values))
            if not any(isinstance(each, Response) and settings(trial) != plain for each in writes):
                continue
            before, past = settings(trial), vault.run(loaded(vault.fake))
            vault.delete(path)

            outcome = vault.run(past.recover(path))

            if not isinstance(outcome, Response):
                faults[field] = rejection(outcome)
            elif settings(trial) != before:
                faults[field] = f"{settings(trial)} instead of {before}"
            elif not isinstance(outcome := vault.run(first.recover(path)), Response):
                faults[f"undo {field}"] = rejection(outcome)
            vault.fake.node.recovery.loaded.unload(past.id)

    assert faults.keys() == REJECTED.get(name, set()), str(faults)


@pytest.mark.usefixtures("confined")
@pytest.mark.parametrize("name", sorted(name for name in KINDS.keys() & RECORDS.keys() if not KINDS[name].obstacle))
def test_a_record_that_the_snapshot_lacks_is_not_overwritten(name: str, outside: str) -> None:  # noqa: F811  (the fixture)
    with client() as vault:
        trial = Trial(vault, name.partition(":")[0], RECORDS[name], outside)
        past = vault.run(loaded(vault.fake))
        data_of(trial._write({}))
        before = settings(trial)

        outcome = vault.run(past.recover(trial._read_path()))

        assert settings(trial) == before
        assert isinstance(outcome, NotFound)

"""The owner and the deadlines of a secret: invisible until they are set, and kept by clients that do not know them."""

import pytest

from tests.clients import client, rejection

PATH = "secret/metadata/a"
SET = {"owner": "größe ops", "expire_time": "2027-03-01T00:00:00Z", "rotation_period": "2160h0m0s"}


@pytest.fixture
def vault():
    with client() as started:
        started.write(PATH, {"owner": " größe ops\n", "expire_time": "2027-03-01", "rotation_period": "90d"})
        yield started


def upkeep(vault):
    return {name: text for name, text in vault.data(PATH).items() if name in SET}


def test_writes_of_other_clients_keep_them(vault):
    vault.write(PATH, {"max_versions": 0, "cas_required": False, "custom_metadata": {"owner": "other"}})
    vault.patch(PATH, {"custom_metadata": None})
    vault.write("secret/data/a", {"data": {"k": "v"}})

    assert upkeep(vault) == SET
    assert SET.keys().isdisjoint(vault.data("secret/data/a")["metadata"])


@pytest.mark.parametrize("empty", [None, ""])
@pytest.mark.parametrize("method", ["write", "patch"])
@pytest.mark.parametrize("name", SET)
def test_an_empty_value_removes_one(vault, name, method, empty):
    getattr(vault, method)(PATH, {name: empty})

    assert upkeep(vault).keys() == SET.keys() - {name}


def test_a_time_with_a_zone_is_shown_in_utc(vault):
    vault.patch(PATH, {"expire_time": "2027-03-01t01:30:00.5+01:30"})

    assert upkeep(vault) == SET


@pytest.mark.parametrize(
    "fields",
    [
        {"owner": "a\x1b[2J"},
        {"owner": "a" * 257},
        {"rotation_period": "-1h"},
        *({"expire_time": each} for each in ("soon", "2027-03-01T12:00:00", "1969-01-01", "9999-12-31T23:59:59-01:00")),
    ],
)
def test_a_bad_value_is_rejected_by_name(vault, fields):
    assert next(iter(fields)) in rejection(vault.write(PATH, fields))
    assert upkeep(vault) == SET

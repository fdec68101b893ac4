"""Keys that get a new version when the latest is old enough."""

from collections.abc import Iterator

import pytest

from conclave.sdk.engine import Response
from tests.clients import Client, client
from tests.support.fakes import data_of

HOUR = 3600


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as vault:
        vault.write("sys/mounts/transit", {"type": "transit"})
        yield vault


def pass_time(vault: Client, seconds: float) -> None:
    vault.fake.clock.advance(seconds)
    vault.fake.vault.jobs._wake.set()
    vault.turn(100)


def latest(vault: Client, name: str) -> int:
    return int(vault.data(f"transit/keys/{name}")["latest_version"])


@pytest.mark.parametrize("kind", ["aes256-gcm96", "ed25519", "ecdsa-p256"])
def test_a_key_is_rotated_whenever_its_latest_version_is_as_old_as_its_period(vault: Client, kind: str) -> None:
    made = vault.write("transit/keys/k", {"type": kind, "auto_rotate_period": "2h"})
    assert data_of(made)["auto_rotate_period"] == 2 * HOUR

    pass_time(vault, 2 * HOUR - 1)
    assert latest(vault, "k") == 1

    for version in (2, 3, 4):
        pass_time(vault, 2 * HOUR + 1)
        assert latest(vault, "k") == version


def test_a_rotation_by_hand_delays_the_next_one(vault: Client) -> None:
    vault.write("transit/keys/k", {"auto_rotate_period": "2h"})
    pass_time(vault, HOUR)
    vault.write("transit/keys/k/rotate")

    pass_time(vault, HOUR + 1)
    assert latest(vault, "k") == 2

    pass_time(vault, HOUR)
    assert latest(vault, "k") == 3


def test_a_period_can_be_given_later_and_taken_away(vault: Client) -> None:
    vault.write("transit/keys/k")
    pass_time(vault, 5 * HOUR)
    vault.write("transit/keys/k/config", {"auto_rotate_period": "1h"})
    pass_time(vault, 1)
    assert latest(vault, "k") == 2

    vault.write("transit/keys/k/config", {"auto_rotate_period": 0})
    pass_time(vault, 5 * HOUR)

    assert latest(vault, "k") == 2


@pytest.mark.parametrize("end", ["deleted", "soft-deleted", "unmounted"])
def test_what_is_deleted_is_rotated_no_more(vault: Client, end: str) -> None:
    vault.write("transit/keys/k", {"auto_rotate_period": "1h"})
    if end == "deleted":
        vault.write("transit/keys/k/config", {"deletion_allowed": True})
        vault.delete("transit/keys/k")
    elif end == "soft-deleted":
        vault.delete("transit/keys/k/soft-delete")
    else:
        vault.delete("sys/mounts/transit")

    pass_time(vault, HOUR + 1)

    assert vault.fake.view().area("errands").list() == []


def test_a_restored_key_keeps_the_period_of_its_backup(vault: Client) -> None:
    vault.write("transit/keys/k", {"auto_rotate_period": "1h", "exportable": True, "allow_plaintext_backup": True})
    backup = vault.data("transit/backup/k")["backup"]

    assert isinstance(vault.write("transit/restore/copy", {"backup": backup}), Response)
    assert isinstance(vault.write("transit/restore/still", {"backup": backup, "auto_rotate_period": 0}), Response)
    pass_time(vault, HOUR + 1)

    assert (latest(vault, "copy"), latest(vault, "still")) == (2, 1)


def test_a_key_without_room_for_a_version_is_tried_again(vault: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.engines.transit.keyset.VERSIONS_MAX", 1)
    vault.write("transit/keys/k", {"auto_rotate_period": "1h"})
    pass_time(vault, HOUR + 1)
    assert latest(vault, "k") == 1

    monkeypatch.setattr("conclave.engines.transit.keyset.VERSIONS_MAX", 10)
    pass_time(vault, 2)

    assert latest(vault, "k") == 2

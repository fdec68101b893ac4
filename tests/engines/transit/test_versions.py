"""Versions of transit's keys: what a retired one may still do, how many there may be, and who adds them."""

import base64

import msgspec
import pytest

from conclave.core.routing.mounts import MountTable
from conclave.core.state.view import AREA_MOUNTS
from conclave.engines.transit import keyset
from conclave.engines.transit.keyset import Key, KeyVersion
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest
from conclave.storage.state.writeset import ENTRY_BYTES_MAX
from tests.clients import Client, client, rejection
from tests.support.fakes import data_of

HELLO = base64.b64encode(b"hello").decode()
RETIRED = "InvalidRequest: no such key version"


def keep(vault: Client, key: Key) -> None:
    """Put a key's record as another version of the program may have written it."""
    view = vault.fake.view()
    mount = next(each for each in MountTable(view.area(AREA_MOUNTS)).all() if each.path == "transit/")
    view.mount_storage(mount.uuid).put(f"key/{key.name}", key)
    vault.commit(view)


def with_retired_version(vault: Client, kind: str) -> None:
    """Make a key k of which version 1 is retired, as an operator does whose key has leaked."""
    vault.write("sys/mounts/transit", {"type": "transit"})
    vault.write("transit/keys/k", {"type": kind})
    vault.write("transit/keys/k/rotate")
    vault.write("transit/keys/k/config", {"min_decryption_version": 2})


@pytest.mark.parametrize(
    ("kind", "path", "fields"),
    [
        ("aes256-gcm96", "encrypt/k", {"plaintext": HELLO}),
        ("aes256-gcm96", "datakey/plaintext/k", {}),
        ("aes256-gcm96", "hmac/k", {"input": HELLO}),
        ("ed25519", "sign/k", {"input": HELLO}),
        ("ed25519", "hmac/k", {"input": HELLO}),
    ],
)
def test_a_retired_version_makes_nothing(kind: str, path: str, fields: dict[str, str]) -> None:
    with client() as vault:
        with_retired_version(vault, kind)

        assert "no such key version" in rejection(vault.write(f"transit/{path}", {**fields, "key_version": 1}))
        assert isinstance(vault.write(f"transit/{path}", {**fields, "key_version": 2}), Response)


def test_a_retired_version_makes_nothing_for_an_item_of_a_batch() -> None:
    with client() as vault:
        with_retired_version(vault, "aes256-gcm96")
        items = [{"plaintext": HELLO, "key_version": number} for number in (1, 2)]

        encrypted = data_of(vault.write("transit/encrypt/k", {"batch_input": items}))["batch_results"]
        again = [{"ciphertext": encrypted[1]["ciphertext"], "key_version": number} for number in (1, 2)]
        rewrapped = data_of(vault.write("transit/rewrap/k", {"batch_input": again}))["batch_results"]

        assert [each.get("error") for each in encrypted] == ["no such key version", None]
        assert [each.get("error") for each in rewrapped] == ["no such key version", None]


def test_a_batch_of_signatures_by_a_retired_version_has_an_error_for_each() -> None:
    with client() as vault:
        with_retired_version(vault, "ed25519")

        outcome = vault.write("transit/sign/k", {"key_version": 1, "batch_input": [{"input": HELLO}]})

        wrong = {"key_version": 0, "error": "no such key version", "reference": ""}
        assert data_of(outcome) == {"batch_results": [wrong]}


def test_the_greater_of_both_minima_counts() -> None:
    with client() as vault:
        with_retired_version(vault, "aes256-gcm96")
        vault.write("transit/keys/k/rotate")
        vault.write("transit/keys/k/config", {"min_encryption_version": 3})

        outcomes = [vault.write("transit/encrypt/k", {"plaintext": HELLO, "key_version": n}) for n in (1, 2, 3)]

        older = "InvalidRequest: requested version for encryption is less than the minimum encryption key version"
        assert [rejection(each) for each in outcomes[:2]] == [older, older]
        assert data_of(outcomes[2])["key_version"] == 3


@pytest.mark.parametrize("kind", ["aes256-gcm96", "ed25519"])
def test_a_retired_version_is_not_shown(kind: str) -> None:
    with client() as vault:
        with_retired_version(vault, kind)

        assert list(vault.data("transit/keys/k")["keys"]) == ["2"]


def test_a_key_has_no_more_versions_than_fit_into_one_entry() -> None:
    longest = KeyVersion(1, bytes(2400), bytes(32), "x" * 800)  # one of RSA-4096
    count = keyset.VERSIONS_BYTES_MAX // longest.size_bytes
    key = Key("k" * 500, "rsa-4096", dict.fromkeys(range(1, count), longest), latest_version=count - 1)

    full = key.with_version(longest)

    assert len(msgspec.msgpack.encode(full)) < ENTRY_BYTES_MAX - 16_384  # with room for the response beside it
    with pytest.raises(InvalidRequest, match="trim it first"):
        full.with_version(longest)


def test_a_key_of_a_release_that_did_not_act_on_its_period_has_none_until_it_is_set() -> None:
    with client() as vault:
        vault.write("sys/mounts/transit", {"type": "transit"})
        keep(
            vault,
            Key("old", "aes256-gcm96", {1: KeyVersion(1, bytes(32), bytes(32))}, auto_rotate_period_seconds=86_400),
        )

        shown = vault.read("transit/keys/old")
        changed = vault.write("transit/keys/old/config", {"auto_rotate_period": "24h"})

        assert data_of(shown)["auto_rotate_period"] == 0
        assert isinstance(shown, Response)
        assert "which has no effect until it is set again" in shown.warnings[0]
        assert data_of(changed)["auto_rotate_period"] == 86_400
        assert isinstance(changed, Response)
        assert changed.warnings == []

"""The id of the rules covers each input of a write that is no record, and a copy can only be a substitute."""

import pickle

import pytest
from msgspec import structs

from conclave.core.audit.broker import AuditDevice
from conclave.core.prepared.messages import decode_copy, encode_copy, rules_id
from conclave.core.state.view import Limits
from conclave.sdk.connectors.resources import Copy
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from tests.core.prepared.nodes import Address, Names

KEYRING, LIMITS = Keyring.generate(0), Limits(60, 120)
FIRST, SECOND = (AuditDevice(path, "file", "", {"file_path": "/log"}, b"key") for path in ("a/", "b/"))
COPY = Copy(Address("here"), b"1", Names(["ann"]))


def id_of(keyring=KEYRING, limits=LIMITS, devices=(FIRST, SECOND), version=7):
    return rules_id(Barrier(keyring), limits, devices, version)


def with_device(**changes):
    return {"devices": [FIRST, structs.replace(SECOND, **changes)]}


DIFFERENCES = {
    "cluster": {"keyring": Keyring.generate(0)},
    "cluster version": {"version": 8},
    "key term": {"keyring": KEYRING.rotate(1)},
    "default lifetime": {"limits": Limits(61, 120)},
    "longest lifetime": {"limits": Limits(60, 121)},
    "fewer devices": {"devices": [FIRST]},
    "path of a device": with_device(path="c/"),
    "key of a device": with_device(key=b"other"),
    "option of a device": with_device(options=SECOND.options | {"log_raw": "true"}),
}


@pytest.mark.parametrize("difference", DIFFERENCES.values(), ids=DIFFERENCES)
def test_other_keys_versions_lifetimes_or_audit_devices_are_other_rules(difference):
    assert id_of(**difference) != id_of()


@pytest.mark.parametrize(("name", "value"), [("__version__", "0.0.1"), ("core.prepared.messages.PROTOCOL", 1)])
def test_another_program_has_other_rules(monkeypatch, name, value):
    before = id_of()

    monkeypatch.setattr(f"conclave.{name}", value)

    assert id_of() != before


def test_the_files_and_the_order_of_audit_devices_are_no_rules():
    assert id_of(devices=[structs.replace(SECOND, options={"file_path": "/other"}), FIRST]) == id_of()


def test_only_a_substitute_is_decoded_from_a_copy():
    sent = encode_copy(COPY)
    others = (sent.replace(b"Names", b"Address"), sent.replace(b'"here"', b"1"), sent[:-1], pickle.dumps(COPY), b"")

    assert decode_copy(sent, Address) == COPY
    assert [decode_copy(each, Address) for each in others] == [None] * len(others)


@pytest.mark.parametrize("copy", [None, COPY._replace(thing=Names([object()]))])  # type: ignore[list-item]  # The wrong type is the point.
def test_a_missing_copy_and_one_that_json_cannot_hold_are_empty(copy):
    assert encode_copy(copy) == b""

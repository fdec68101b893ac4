"""A remembered response is what its handler would return, reaches only permitted clients, and is kept encrypted."""

import asyncio
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Raw

from conclave.caching import BUDGET
from conclave.core.request import remembered
from conclave.core.state.derived import Results
from conclave.core.state.view import Limits
from conclave.sdk.engine import Lease, Operation, Response
from conclave.sdk.errors import NotFound, PermissionDenied
from tests.support.fakes import data_of
from tests.support.scripted import Onlooker, Scripted, routed, scripted_client

PATH, DATA = "s/kept", b'{"password":"hunter2"}'


@pytest.fixture
def engine():
    engine = Scripted()
    engine.script = lambda _: Response(Raw(DATA), lease=Lease("", 60, renewable=False))
    return engine


@pytest.fixture
def vault(engine):
    with scripted_client(engine) as vault:
        yield vault


@pytest.fixture
def kept(monkeypatch):
    """Each response that enters the cache, with its estimated size."""
    entries = []

    class Watched(Results):
        def keep(self, view, key, value, reads, size_bytes):
            entries.append((value, size_bytes))
            super().keep(view, key, value, reads, size_bytes)

    monkeypatch.setattr(remembered, "Results", Watched)
    return entries


def test_a_repeated_read_gets_the_same_response_without_its_handler(vault, engine):
    first, second = vault.read(PATH), vault.read(PATH)

    assert (second, bytes(second.data), len(engine.calls)) == (first, DATA, 1)
    assert first.hashed_data is second.hashed_data


def test_a_remembered_response_needs_permission(vault):
    token = vault.new_token(policies=["default"]).client_token
    vault.read(PATH)

    assert isinstance(vault.read(PATH, token=token), PermissionDenied)


def test_each_path_mount_and_namespace_has_its_own_response(vault):
    vault.write("sys/namespaces/team")
    for mount in ("sys/mounts/kv", "sys/mounts/other", "team/sys/mounts/kv"):
        vault.write(mount, {"type": "kv"})
    paths = ["kv/a", "kv/A", "kv/b/a", "other/a", "team/kv/a"]
    for path in paths:
        vault.write(path, {"at": path})

    responses = [vault.read(path) for path in paths * 2]

    assert [data_of(each)["at"] for each in responses] == paths * 2
    assert len({id(each.hashed_data) for each in responses}) == len(paths)


def test_a_read_follows_each_change_of_its_secret(vault):
    for value in range(2):
        vault.write("secret/data/a", {"data": {"v": value}})
        assert vault.data("secret/data/a")["data"] == {"v": value}

    vault.delete("secret/metadata/a")

    assert isinstance(vault.read("secret/data/a"), NotFound)


def test_a_tuned_mount_responds_anew(vault, engine):
    vault.read(PATH)

    data_of(vault.write("sys/mounts/s/tune", {"audit_non_hmac_response_keys": ["password"]}))
    vault.read(PATH)

    assert len(engine.calls) == 2


def test_new_lifetimes_of_the_system_end_a_remembered_response(vault, engine):
    vault.read(PATH)

    vault.fake.pipeline.limits = Limits(1, 2)
    vault.fake.pipeline.caches.clear()
    vault.read(PATH)

    assert len(engine.calls) == 2


def test_a_request_with_anything_special_runs_its_handler(vault, engine):
    specials = {"query": {"a": "1"}, "fields": {}, "is_from_proxy": True, "is_masked": True, "wrap_ttl_seconds": 60}
    vault.read(PATH)

    for name, value in specials.items():
        engine.calls.clear()
        vault.read(PATH, **{name: value})
        assert engine.calls, name


def test_only_a_repeatable_operation_is_remembered(vault, engine):
    vault.read("s/now")
    vault.read("s/now")

    assert len(engine.calls) == 2


@pytest.mark.parametrize("is_sampled", [True, False])
def test_only_a_sampled_trace_runs_the_handler_again(vault, engine, is_sampled):
    pipeline = vault.fake.pipeline
    vault.read(PATH)

    pipeline.observer = Onlooker(is_sampled=is_sampled)
    pipeline.perform(*routed(vault, Operation.READ, PATH), None)
    pipeline.observer = None

    assert len(engine.calls) == 1 + is_sampled


def test_only_plain_json_text_of_up_to_32_kib_is_kept(kept, vault, engine):
    for script in (
        lambda _: Response({"a": 1}),
        lambda _: Response(Raw(DATA), warnings=["w"]),
        lambda _: Response(Raw(DATA), depends_on_time=True),
        lambda _: asyncio.sleep(0, Response(Raw(DATA))),
        lambda _: Response(Raw(b"1" * 32_769)),
        lambda _: Response(Raw(b"1" * 32_768)),
    ):
        assert not kept
        engine.script = script
        assert isinstance(vault.read(PATH), Response)

    assert kept


def test_nothing_is_kept_that_the_budget_does_not_admit(kept, vault, monkeypatch):
    monkeypatch.setattr(type(BUDGET), "admits", lambda _: False)

    assert (bytes(vault.read(PATH).data), kept) == (DATA, [])


def test_the_budget_counts_the_text_twice_and_a_hash_for_each_string(kept, vault):
    vault.read(PATH)

    assert [size for _, size in kept] == [2 * len(PATH.encode() + DATA) + 2 * 80]


def test_responses_are_kept_under_a_new_key_with_a_nonce_each(kept, vault, monkeypatch):
    keys, pipeline = [], vault.fake.pipeline

    def cipher(key):
        keys.append(key)
        return AESGCM(key)

    cipher.generate_key = AESGCM.generate_key
    monkeypatch.setattr(remembered, "AESGCM", cipher)
    _, pipeline.remembered = (remembered.RememberedResponses(pipeline.runtime) for _ in range(2))

    vault.read(PATH)
    vault.read(f"auth/{PATH}")

    assert [len(each) for each in set(keys)] == [32, 32]
    assert [len(each) for each in {entry.nonce for entry, _ in kept}] == [12, 12]
    assert [AESGCM(keys[1]).decrypt(entry.nonce, entry.encrypted, None) for entry, _ in kept] == [DATA, DATA]
    assert "hunter2" not in repr(kept)


def test_a_remembered_read_is_a_use_of_its_secret_if_uses_are_recorded(vault, engine, monkeypatch):
    pipeline, uses = vault.fake.pipeline, []
    engine.script = lambda ctx: ctx.note_use("secrets", "a") or Response(Raw(DATA))
    plan, request, view = routed(vault, Operation.READ, PATH)
    view.now_ns, view.ahead_ns = 100, 30

    with monkeypatch.context() as patch:
        for notes in (None, None, SimpleNamespace(add=lambda *use: uses.append(use))):
            patch.setattr(pipeline.runtime, "uses", notes)
            pipeline.perform(plan, request, view, None)

    assert (len(engine.calls), uses) == (1, [(plan.info.uuid, "secrets", "a", 70)])

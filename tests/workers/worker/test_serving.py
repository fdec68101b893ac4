"""Which process answers a request, and with which messages."""

import asyncio
import gc
import time
import weakref

import pytest

from conclave.core.node.forwarding import NO_LEADER
from conclave.core.prepared.preparer import SKIPS_PER_FAILURE
from conclave.sdk.engine import Engine, Operation, Response, operation
from conclave.storage.barrier.sorted_names import LARGE_NAMES
from conclave.workers.worker.local_state import UNUSED_BYTES_PER_NAME
from tests.clients import DEAD_TOKEN, auth_of, rejection
from tests.support.fakes import data_of
from tests.workers.harness import PREPARED, RELAYED, started_worker

PATH, VALUE = "secret/data/a", {"data": {"v": 1}}
BOTH = ["request", "response"]


class Slow(Engine):
    """Reads that wait for the test."""

    type = "slow"

    def __init__(self):
        self.entered, self.released = asyncio.Event(), asyncio.Event()

    @operation("value", read=True)
    def value(self, _ctx):
        """Answer later."""
        return self._wait()

    async def _wait(self):
        self.entered.set()
        await self.released.wait()
        return Response({"v": 1})


@pytest.fixture
def worker(caplog):
    with started_worker({"slow": Slow()}) as started:
        started.main.write(PATH, VALUE)
        yield started
    assert not [each for each in caplog.get_records("call") if each.exc_info]


# -- reads --


@pytest.mark.parametrize(
    "asked",
    [
        (Operation.READ, PATH),
        (Operation.LIST, "secret/metadata/"),
        (Operation.READ, "auth/token/lookup-self"),
        (Operation.UPDATE, "sys/capabilities-self", {"paths": [PATH]}),
        *((Operation.READ, f"sys/internal/ui/mounts/{each}") for each in (PATH, "sys", "identity", "auth/token")),
    ],
)
def test_a_read_on_the_leader_needs_no_message(worker, asked):
    assert (data_of(worker.ask(*asked)), worker.sent) == (data_of(worker.main.ask(*asked)), [])


def test_an_encryption_needs_a_message_only_to_create_its_key(worker):
    worker.main.write("sys/mounts/transit", {"type": "transit"})

    for messages in (RELAYED, []):
        assert data_of(worker.write("transit/encrypt/k", {"plaintext": "YQ=="}))["key_version"] == 1
        assert worker.sent == messages


def test_a_cached_token_expires(worker):
    token = worker.new_token(ttl="1m").client_token
    worker.data(PATH, token=token)

    worker.fake.clock.advance(60)

    assert (rejection(worker.read(PATH, token=token)), worker.sent) == (DEAD_TOKEN, [])


def test_a_read_counts_as_a_use_of_its_token(worker):
    token = worker.new_token(num_uses=1).client_token

    worker.data(PATH, token=token)

    assert "permission denied" in rejection(worker.read(PATH, token=token))


def test_a_read_without_the_lease_sees_the_writes_before_its_barrier(worker):
    worker.fake.replica.is_leased = False
    worker.hold(PATH, operation=Operation.READ)

    worker.main.write(PATH, {"data": {"v": 2}})

    assert (data_of(worker.finish())["data"], worker.sent) == ({"v": 2}, ["Barrier"])


def test_a_read_without_a_quorum_is_rejected(worker):
    worker.fake.replica.is_leased = worker.fake.replica.has_quorum = False

    assert rejection(worker.read(PATH)) == f"Unavailable: {NO_LEADER}"


def test_a_read_that_spans_a_seal_returns_no_data(worker):
    slow = worker.fake.pipeline.engines["slow"]
    worker.run(worker.fake.mount("slow/", "slow"))
    reading = worker.begin(Operation.READ, "slow/value")
    worker.run(slow.entered.wait())

    worker.main.write("sys/seal")
    slow.released.set()

    assert rejection(worker.run(reading)) == "Sealed: Vault is sealed"


def test_a_seal_frees_the_keys_without_a_garbage_collection(worker):
    gc.disable()
    try:
        for token in (worker.fake.root, worker.new_token(policies=["default"]).client_token, "wrong"):
            for path in (PATH, "secret/data/absent", "nowhere/a"):
                worker.read(path, token=token)
                worker.write(path, VALUE | {"options": {"cas": 1}}, token=token)
        barrier = weakref.ref(worker.local.barrier)

        worker.main.write("sys/seal")
        worker.local.status()

        assert barrier() is None
    finally:
        gc.enable()


# -- writes --


def test_writes_of_secrets_are_prepared(worker):
    worker.main.write("sys/mounts/kv", {"type": "kv"})

    for write, path in [(worker.patch, PATH), *((worker.write, each) for each in (PATH, "kv/a", "cubbyhole/a"))]:
        value = {"v": f"{write.__name__} {path}"}
        write(path, {"data": value})
        assert (worker.main.data(path)["data"], worker.sent) == (value, PREPARED)


@pytest.mark.parametrize("path", ["token/create", "token/create-orphan", "token/create/r", "approle/login"])
def test_new_tokens_are_prepared_and_counted(worker, path):
    worker.main.write("auth/token/roles/r", {})

    auth = auth_of(worker.write(f"auth/{path}", worker.approle()))

    assert worker.sent == PREPARED
    assert worker.main.data("auth/token/lookup-self", token=auth.client_token)["accessor"] == auth.accessor
    assert list(worker.fake.pipeline.metrics.token_creation.values.values()) == [1]


def test_a_certificate_is_prepared(worker):
    worker.main.write("sys/mounts/pki", {"type": "pki"})
    worker.main.write("pki/root/generate/internal", {"common_name": "root", "key_type": "ec"})
    worker.main.write("pki/roles/r", {"allow_any_name": True, "key_type": "ec", "ttl": "1h"})

    issued = data_of(worker.write("pki/issue/r", {"common_name": "a.example"}))

    assert worker.sent == PREPARED
    assert worker.main.data(f"pki/cert/{issued['serial_number']}")["certificate"] == issued["certificate"]


def test_a_wrapped_write_is_relayed(worker):
    assert (worker.write(PATH, VALUE, wrap_ttl_seconds=60).wrap_info.ttl, worker.sent) == (60, RELAYED)


def test_after_a_conflict_a_path_is_relayed_for_a_while(worker):
    worker.hold(PATH, VALUE)
    worker.main.write(PATH, VALUE)
    worker.finish()

    for messages in [RELAYED] * SKIPS_PER_FAILURE + [PREPARED]:
        data_of(worker.write(PATH, VALUE))
        assert worker.sent == messages


def test_a_name_that_is_too_long_does_not_empty_the_caches(worker):
    worker.main.write("sys/mounts/kv", {"type": "kv"})

    assert rejection(worker.write("kv/" + "a" * 5000, VALUE)).startswith("TooLarge")
    assert worker.local.mirror.resets == 0


def test_a_write_is_answered_if_the_main_process_ends(worker):
    worker.hold(PATH, VALUE)

    worker.channel.connection_lost(None)

    assert "read before you repeat a write" in rejection(worker.finish())


# -- audit records and rate limits --


@pytest.mark.parametrize("more", [{}, {"token": "wrong"}, {"wrap_ttl_seconds": 60}])
@pytest.mark.parametrize("fields", [VALUE, {"data": {"v": "x" * 70_000}}, {}], ids=["small", "large", "invalid"])
def test_each_request_has_two_records(worker, tmp_path, fields, more):
    records = worker.audit(tmp_path / "log")

    worker.write("secret/data/b", fields, **more)
    worker.read("secret/data/b", **more)

    assert records("secret/data/b") == BOTH * 2


def test_a_read_is_recorded_by_a_device_that_was_enabled_meanwhile(worker, tmp_path):
    worker.audit(tmp_path / "old")
    worker.hold(PATH, operation=Operation.READ)

    worker.main.delete("sys/audit/file")
    records = worker.audit(tmp_path / "new")

    data_of(worker.finish())
    assert (records(PATH), worker.sent) == (BOTH, ["Record", "Relay"])


def test_a_rate_limit_takes_a_message_only_within_its_scope(worker):
    worker.main.write("sys/quotas/rate-limit/q", {"path": "secret/", "rate": 1, "interval": "1h"})

    assert (worker.data(PATH)["data"], worker.sent) == ({"v": 1}, ["Count"])
    assert rejection(worker.read(PATH)).startswith("TooManyRequests")
    assert (worker.data("auth/token/lookup-self")["policies"], worker.sent) == (["root"], [])


@pytest.mark.parametrize(("share", "stays_open"), [(0.9, True), (1.1, False)])
def test_an_unused_mirror_is_kept_while_that_costs_less_than_reading_its_names(worker, monkeypatch, share, stays_open):
    monkeypatch.setattr("conclave.workers.worker.local_state.UNUSED_BYTES_MAX", 0)
    for number in range(LARGE_NAMES):
        worker.main.write(f"secret/data/large/{number}", VALUE)
    assert len(worker.keys("secret/metadata/large")) == LARGE_NAMES
    worker.main.write(PATH, {"data": {"v": "x" * int(share * LARGE_NAMES * UNUSED_BYTES_PER_NAME)}})

    async def keep_up_once():
        task = asyncio.create_task(worker.local.keep_up())
        await asyncio.sleep(0)
        task.cancel()

    worker.run(keep_up_once())

    assert worker.local.mirror.is_open == stays_open
    assert worker.local.barrier.sorted_names.name_count == (LARGE_NAMES if stays_open else 0)


@pytest.mark.parametrize(("step_seconds", "sent"), [(0, []), (30, RELAYED), (-30, RELAYED)])
def test_a_read_is_relayed_after_the_wall_clock_was_set(worker, monkeypatch, step_seconds, sent):
    monkeypatch.setattr(time, "time_ns", lambda: worker.fake.clock.wall_ns() + 1 + step_seconds * 10**9)
    worker.feed._offsets_ns = lambda: (0, 0, 1)
    worker.feed.publish()

    data_of(worker.ask(Operation.READ, PATH))

    assert worker.sent == sent

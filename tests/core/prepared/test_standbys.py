"""A standby prepares writes, and the leader commits them: once, and only if it would have done the same."""

import asyncio
import pickle
from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec
import pytest

from conclave.cluster.features import PROTOCOL
from conclave.core.audit.devices import DeviceFailed
from conclave.core.node.forwarding import RpcKind, RpcRequest
from conclave.core.node.submissions import BATCH_WRITES_MAX
from conclave.core.prepared.messages import Verdicts, decode_copy, encode_copy
from conclave.core.request import outcomes
from conclave.core.state.view import Limits
from conclave.core.uses.notes import Notes
from conclave.sdk.auth import identity_provider
from conclave.sdk.connectors.resources import Copy
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest, NotFound, Redirected, Sealed, Unavailable
from conclave.testing.events import Recorder
from tests.clients import auth_of, rejection
from tests.support.fakes import data_of, on_loop, on_real_loop, request_for, started_standby, started_vault, until
from tests.support.identity_provider import CURVE, IdentityProvider
from tests.support.outside import outside_server
from tests.workers.harness import recorded

PATH, VALUE, LOGIN = "secret/data/a", {"data": {"v": 1}}, "auth/approle/login"
PREPARED, FORWARDED = [RpcKind.PREPARED], [RpcKind.EXECUTE]
REDONE = PREPARED + FORWARDED


class Pair:
    """A leader and a standby. The test sees the standby's RPCs, and can act before the next one arrives."""

    def __init__(self, leader, standby):
        self.leader, self.standby = leader, standby
        self.sent = []
        self.meanwhile = None
        serve = leader.replica.handler

        async def served(body, sender):
            self.sent.append(msgspec.msgpack.decode(body, type=RpcRequest).kind)
            meanwhile, self.meanwhile = self.meanwhile, None
            if meanwhile is not None:
                await meanwhile()
            return await serve(body, sender)

        leader.replica.handler = served

    def start(self, path=PATH, fields=VALUE, **more):
        self.sent.clear()
        return self.standby.start(request_for(Operation.UPDATE, path, fields, **{"token": self.leader.root} | more))

    async def approle(self, **role):
        """Create a role, and return the fields of a login."""
        await self.leader.write("sys/auth/approle", {"type": "approle"})
        await self.leader.write("auth/approle/role/r", {"role_id": "r", **role})
        made = await self.leader.write("auth/approle/role/r/secret-id")
        return {"role_id": "r", "secret_id": data_of(made)["secret_id"]}

    async def audit(self, file):
        await self.leader.write("sys/audit/file", {"type": "file", "options": {"file_path": str(file)}})


@asynccontextmanager
async def pair():
    async with started_vault() as leader, started_standby(leader) as standby:
        nodes = Pair(leader, standby)
        data_of(await nodes.start("secret/data/first"))
        yield nodes


@on_loop
async def test_the_leader_runs_no_handler_for_kv_tokens_logins_and_certificates():
    async with pair() as nodes:
        login = await nodes.approle()
        await nodes.leader.write("sys/mounts/pki", {"type": "pki"})
        await nodes.leader.write("pki/root/generate/internal", {"common_name": "root", "key_type": "ec", "ttl": "9h"})
        await nodes.leader.write("pki/roles/r", {"allow_any_name": True, "key_type": "ec", "ttl": "1h"})
        handler, nodes.leader.pipeline.perform = nodes.leader.pipeline.perform, None

        version = data_of(await nodes.start())["version"]
        tokens = [
            auth_of(await nodes.start(*each)).client_token for each in ((LOGIN, login), ("auth/token/create", {}))
        ]
        serial = data_of(await nodes.start("pki/issue/r", {"common_name": "a"}))["serial_number"]

        nodes.leader.pipeline.perform = handler
        assert version == data_of(await nodes.leader.read(PATH))["metadata"]["version"]
        assert [
            data_of(await nodes.leader.read("auth/token/lookup-self", token=each))["id"] for each in tokens
        ] == tokens
        assert data_of(await nodes.leader.read(f"pki/cert/{serial}"))["certificate"]
        counts = [sum(each.pipeline.metrics.token_creation.values.values()) for each in (nodes.leader, nodes.standby)]
        assert counts == [2, 0]


@on_loop
async def test_a_burst_is_one_rpc_and_one_entry_with_its_events():
    async with pair() as nodes:
        recorder = Recorder(nodes.leader.vault)
        await recorder.start()
        before, paths = nodes.leader.replica.index, [f"secret/data/k{number}" for number in range(20)]

        await asyncio.gather(*map(nodes.start, paths))

        assert (nodes.sent, nodes.leader.replica.index) == (PREPARED, before + 1)
        assert [each.path for each in recorder.take()] == paths


@pytest.mark.parametrize(("count", "value"), [(BATCH_WRITES_MAX + 1, "v"), (3, "v" * 500_000)], ids=["many", "large"])
@on_loop
async def test_a_batch_is_bounded(count, value):
    async with pair() as nodes:
        written = await asyncio.gather(
            *(nodes.start(f"secret/data/k{n}", {"data": {"v": value}}) for n in range(count))
        )

        assert {data_of(each)["version"] for each in written} == {1}
        assert len(nodes.sent) > 1
        assert set(nodes.sent) == {RpcKind.PREPARED}


@on_loop
async def test_writes_of_one_batch_to_one_secret_all_happen():
    async with pair() as nodes:
        written = await asyncio.gather(*(nodes.start() for _ in range(5)))

        assert sorted(data_of(each)["version"] for each in written) == [1, 2, 3, 4, 5]
        counted = nodes.leader.pipeline.metrics.prepared_writes.values
        assert counted == {("standby", "committed"): 2, ("standby", "refused"): 4}  # with the first write of the pair


@on_loop
async def test_a_secret_id_and_a_quota_are_counted_once():
    async with pair() as nodes:
        login = await nodes.approle(secret_id_num_uses=3)
        await nodes.leader.write("sys/quotas/lease-count/q", {"path": "auth/token/", "max_leases": 2})
        for _ in range(50):  # The leader counts the existing leases.
            await asyncio.sleep(0)

        logins = await asyncio.gather(*(nodes.start(LOGIN, login) for _ in range(6)))
        tokens = await asyncio.gather(*(nodes.start("auth/token/create", {"ttl": "1h"}) for _ in range(6)))

        assert [sum(isinstance(each, Response) for each in group) for group in (logins, tokens)] == [3, 2]


@on_loop
async def test_only_the_leader_counts_failed_logins_and_a_locked_role_gets_no_token():
    async with pair() as nodes:
        login = await nodes.approle()
        for failures, is_locked in ((4, False), (5, True)):
            for _ in range(failures):
                await nodes.start(LOGIN, login | {"secret_id": "wrong"})

            assert isinstance(await nodes.start(LOGIN, login), Response) != is_locked
        assert nodes.standby.pipeline.lockouts.is_empty


@on_loop
async def test_a_stored_lockout_stops_logins_that_were_prepared_before_or_after_it():
    async with pair() as nodes:
        login = await nodes.approle()
        for _ in range(3):
            auth_of(await nodes.start(LOGIN, login))
        assert nodes.sent == PREPARED

        async def lock():
            for _ in range(5):
                await nodes.leader.write(LOGIN, login | {"secret_id": "wrong"})
            nodes.leader.pipeline.lockouts.forget()

        nodes.meanwhile = lock
        for sent in (REDONE, FORWARDED):
            assert "permission denied" in rejection(await nodes.start(LOGIN, login))
            assert nodes.sent == sent


@pytest.mark.parametrize(("is_disabled", "used"), [(False, ["r"]), (True, [])])
@on_loop
async def test_only_a_login_that_gets_its_token_is_a_use_of_the_role(is_disabled, used):
    async with pair() as nodes:
        login = await nodes.approle()
        entity = f"identity/entity/id/{auth_of(await nodes.leader.write(LOGIN, login)).entity_id}"
        for _ in range(4):  # The leader starts to follow the identities.
            await nodes.start(LOGIN, login)
        notes = Notes(lambda: None, lambda _: None)
        nodes.leader.pipeline.runtime.uses = nodes.standby.pipeline.runtime.uses = notes
        nodes.meanwhile = (lambda: nodes.leader.write(entity, {"disabled": True})) if is_disabled else None

        await nodes.start(LOGIN, login)

        assert nodes.sent == (REDONE if is_disabled else PREPARED)
        assert [name for _, _, name, _ in notes.take()] == used


@on_loop
async def test_a_token_that_is_revoked_meanwhile_writes_nothing():
    async with pair() as nodes:
        token = auth_of(await nodes.leader.write("auth/token/create")).client_token
        nodes.meanwhile = lambda: nodes.leader.write("auth/token/revoke", {"token": token})

        assert "permission denied" in rejection(await nodes.start(token=token))
        assert nodes.sent == REDONE
        assert isinstance(await nodes.leader.read(PATH), NotFound)


@pytest.mark.parametrize(
    ("change", "error"), [("sys/namespaces/team/seal", Sealed), ("sys/namespaces/api-lock/lock/team", Unavailable)]
)
@on_loop
async def test_a_namespace_that_is_closed_meanwhile_takes_no_write(change, error):
    async with pair() as nodes:
        made = await nodes.leader.write("sys/namespaces/team", {"seal": 'seal "shamir" { shares = 1 threshold = 1 }'})
        await nodes.leader.write("sys/namespaces/team/unseal", {"key": data_of(made)["key_shares"][0]})
        await nodes.leader.write("team/sys/mounts/kv", {"type": "kv"})
        nodes.standby.pipeline.namespace_keys.update(nodes.leader.pipeline.namespace_keys)
        nodes.meanwhile = lambda: nodes.leader.write(change)

        assert isinstance(await nodes.start("team/kv/a"), error)
        assert nodes.sent == REDONE


@on_loop
async def test_a_standby_that_is_sealed_with_an_open_batch_forwards_its_writes():
    async with pair() as nodes:
        writes = [nodes.start(f"secret/data/k{number}") for number in range(3)]

        nodes.standby.vault.seal()

        assert [data_of(each)["version"] for each in await asyncio.gather(*writes)] == [1, 1, 1]
        assert nodes.sent == 3 * FORWARDED


@on_loop
async def test_a_standby_that_lags_rejects_nothing_and_overwrites_nothing():
    async with pair() as nodes:
        del nodes.leader.replica.network["n2"]
        nodes.standby.replica.network = {"n1": nodes.leader.replica, "n2": nodes.standby.replica}
        token = auth_of(await nodes.leader.write("auth/token/create")).client_token
        await nodes.leader.write(PATH, VALUE)

        assert (data_of(await nodes.start(token=token))["version"], nodes.sent) == (2, FORWARDED)
        assert isinstance(await nodes.start(fields=VALUE | {"options": {"cas": 0}}), InvalidRequest)
        assert nodes.sent == REDONE


@on_loop
async def test_a_batch_whose_response_is_lost_is_not_repeated():
    async with pair() as nodes:
        nodes.leader.replica.loses_responses = True
        writes = [nodes.start(), nodes.start("auth/token/create", {})]
        await until(lambda: nodes.leader.replica.asked[-1].done() and nodes.sent)

        nodes.leader.replica.follow()
        nodes.standby.replica.term, nodes.standby.replica.index = nodes.leader.replica.term, nodes.leader.replica.index
        nodes.standby.replica.lead()

        written, made = await asyncio.gather(*writes)
        assert data_of(written)["version"] == data_of(await nodes.standby.read(PATH))["metadata"]["version"] == 1
        assert data_of(await nodes.standby.read("auth/token/lookup-self", token=auth_of(made).client_token))


@on_loop
async def test_the_leaders_configuration_and_key_apply():
    async with pair() as nodes:
        nodes.meanwhile = lambda: nodes.leader.write("sys/rotate")
        assert (data_of(await nodes.start())["version"], nodes.sent) == (1, REDONE)

        nodes.standby.pipeline.limits = Limits(60, 60)
        made = await nodes.start("auth/token/create", {"policies": ["default"]})
        assert (auth_of(made).lease_duration, nodes.sent) == (
            nodes.leader.pipeline.limits.default_lease_ttl_seconds,
            REDONE,
        )


@pytest.mark.parametrize("seconds", [0.05, 60, -60])
@on_loop
async def test_a_standby_with_another_time_learns_the_leaders(seconds):
    async with pair() as nodes:
        nodes.leader.clock.advance(100)
        nodes.standby.clock.advance(100 + seconds)
        await nodes.start()

        made = await nodes.start("auth/token/create", {"ttl": "1h"})

        assert nodes.sent == PREPARED
        token = auth_of(made).client_token
        assert data_of(await nodes.leader.read("auth/token/lookup-self", token=token))["ttl"] == 3600


@on_loop
async def test_an_older_member_wrapping_and_a_wish_for_a_redirect_prevent_it():
    async with pair() as nodes:
        assert ((await nodes.start(wrap_ttl_seconds=60)).wrap_info is not None, nodes.sent) == (True, FORWARDED)
        redirected = await nodes.start(is_forwarding_rejected=True)
        assert (isinstance(redirected, Redirected), nodes.sent) == (True, [])

        nodes.standby.replica.protocol = 4
        assert (data_of(await nodes.start())["version"], nodes.sent) == (2, FORWARDED)


@pytest.mark.parametrize(("protocol", "sent"), [(PROTOCOL, PREPARED), (PROTOCOL - 1, FORWARDED)])
@on_loop
async def test_writes_are_prepared_for_an_upgraded_leader_before_the_upgrade_is_finished(protocol, sent):
    async with pair() as nodes:
        nodes.leader.replica.recorded_version = nodes.standby.replica.recorded_version = PROTOCOL - 1
        nodes.leader.replica.protocol = protocol

        assert (data_of(await nodes.start())["version"], nodes.sent) == (1, sent)


@on_loop
async def test_a_batch_of_another_version_is_refused():
    async with pair() as nodes:
        body = msgspec.msgpack.encode(RpcRequest(1, RpcKind.PREPARED, bytes(16), piece=msgspec.msgpack.encode([[1]])))

        _, _, outcome = msgspec.msgpack.decode(await nodes.leader.replica.handler(body, "n2"))

        assert msgspec.msgpack.decode(outcomes.decode(outcome).raw, type=Verdicts).verdicts == []


@on_real_loop
async def test_the_leader_writes_the_audit_records_once(tmp_path):
    async with pair() as nodes:
        await nodes.audit(tmp_path / "log")
        nodes.standby.vault.audit_broker._write = None

        assert (data_of(await nodes.start())["version"], nodes.sent) == (1, PREPARED)
        assert recorded(tmp_path / "log", PATH) == ["request", "response"]


@pytest.mark.parametrize(("failing", "is_written"), [(b'"type":"request"', False), (b'"type":"response"', True)])
@on_real_loop
async def test_a_write_that_is_not_recorded_gets_no_response(tmp_path, monkeypatch, failing, is_written):
    def take(_device, lines, **_):
        if failing in b"".join(lines):
            raise DeviceFailed("the disk is full")

    async with pair() as nodes:
        await nodes.audit(tmp_path / "log")
        with monkeypatch.context() as patch:
            patch.setattr("conclave.core.audit.broker._Open.take", take)
            patch.setattr("conclave.core.audit.broker.HAND_OVER_SECONDS", 0.05)

            assert "no audit device" in rejection(await nodes.start())
        assert isinstance(await nodes.leader.read(PATH), Response) == is_written


async def enable_jwt(nodes, server):
    await nodes.leader.write("sys/auth/jwt", {"type": "jwt"})
    await nodes.leader.write("auth/jwt/config", {"jwks_url": f"{server.address}/keys", "default_role": "r"})
    await nodes.leader.write("auth/jwt/role/r", {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app"})


@on_real_loop
async def test_a_jwt_login_uses_the_leaders_keys_until_one_is_withdrawn(monkeypatch):
    monkeypatch.setattr(identity_provider, "PAUSE_SECONDS", 0.0)
    idp = IdentityProvider()
    with outside_server(idp.respond) as server:
        async with pair() as nodes:
            await enable_jwt(nodes, server)
            for _ in range(20):  # The leader fetches the keys, and then the standby borrows them.
                auth_of(await nodes.start("auth/jwt/login", {"jwt": idp.token()}))
            assert nodes.sent == PREPARED
            old, idp.keys = idp.token(), {"two": CURVE}
            auth_of(await nodes.leader.write("auth/jwt/login", {"jwt": idp.token()}))

            assert rejection(await nodes.start("auth/jwt/login", {"jwt": old})).startswith("Invalid")


@on_real_loop
async def test_the_leader_serves_the_logins_of_a_resource_without_a_substitute(monkeypatch):
    monkeypatch.setattr(identity_provider.Provider, "copy", lambda it: (b"1", SimpleNamespace(keys=it._published.keys)))
    idp = IdentityProvider()
    with outside_server(idp.respond) as server:
        async with pair() as nodes:
            await enable_jwt(nodes, server)
            for _ in range(20):
                auth_of(await nodes.start("auth/jwt/login", {"jwt": idp.token()}))

            assert nodes.sent != PREPARED


def test_only_a_substitute_is_decoded_from_a_copy():
    copy = Copy(identity_provider.ProviderSettings("a"), b"1", identity_provider.PublishedKeys([]))
    sent = encode_copy(copy)
    messages = (sent, sent.replace(b"PublishedKeys", b"Provider"), sent[:-1], pickle.dumps(copy), b"")

    assert [decode_copy(each, type(copy.settings)) for each in messages] == [copy, None, None, None, None]


@on_loop
async def test_a_copy_that_is_not_encrypted_for_its_request_is_not_used():
    async with pair() as nodes:
        validation, kept = nodes.leader.vault.validation, []
        validation.encoded_copy = lambda *_: b"a copy"
        lend = validation.lend
        for forged in (lend, lambda message, _: lend(message, bytes(16)), lambda *_: b"a copy"):
            validation.lend, count = forged, len(kept)
            nodes.standby.vault.writes.submissions.borrow("mount", "name", kept.append)
            await until(lambda count=count: len(kept) > count)

        assert kept == [b"a copy", b"", b""]

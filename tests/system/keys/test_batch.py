"""Earlier keys validate batch tokens only as long as real ones need them."""

import asyncio
from datetime import datetime

import pytest

from conclave.core.seal.batch_keys import BOUNDS, has_all_bounds
from conclave.core.state.view import AREA_CLUSTER
from conclave.sdk.errors import PermissionDenied
from conclave.system.keys.batch import EXPIRY_FIELD
from tests.clients import auth_of
from tests.support.fakes import data_of, on_loop, started_standby, started_vault, until
from tests.support.forgeries.batch import accepts, forge_batch_token
from tests.support.replication import DR, paired, switch_over
from tests.support.subscriptions import ROUTE, put, subscribe
from tests.system.replication.test_failback import split_brain
from tests.system.snapshot_files import FORCE, restore, saved
from tests.workers.harness import PREPARED, REDONE, started_worker

CREATE, TOKEN = "auth/token/create-orphan", {"type": "batch", "policies": ["default"], "ttl": 1000}
REVOKE = {"revoke_batch_tokens": True}
ROUTES = ["rotate", "rotate/keyring", "rotate/root", "rekey/init", "rotate/root/init"]
DAY = 86_400


async def issued(fake, **fields):
    return auth_of(await fake.write(CREATE, TOKEN | fields)).client_token


def forged(fake, **fields):
    return forge_batch_token(fake.vault.keys.barrier.keyring, **fields)


async def rotate(fake, route="rotate", **fields):
    if not route.endswith("init"):
        return data_of(await fake.write(f"sys/{route}", fields))
    started = data_of(await fake.write(f"sys/{route}", {"secret_shares": 1, "secret_threshold": 1, **fields}))
    assert started.items() >= fields.items()
    share = {"key": fake.made.shares_hex[0], "nonce": started["nonce"]}
    return data_of(await fake.write(f"sys/{route}".replace("init", "update"), share))


async def expiry(fake):
    return data_of(await fake.read("sys/key-status"))[EXPIRY_FIELD]


async def seconds_left(fake):
    return pytest.approx(datetime.fromisoformat(await expiry(fake)).timestamp() - fake.clock.wall_ns() / 1e9, abs=2)


async def as_of_an_older_release(fake):
    fake.end_work("bounds of batch tokens")
    (view := fake.view()).area(AREA_CLUSTER).delete(BOUNDS)
    await fake.commit(view)


async def upgrade(fake):
    fake.restart_work("bounds of batch tokens")
    await until(lambda: has_all_bounds(fake.view()))


@pytest.mark.parametrize("route", ROUTES)
@on_loop
async def test_a_key_that_has_issued_nothing_ends_with_its_rotation(route):
    async with started_vault() as fake, started_standby(fake) as standby:
        assert await accepts(standby, token := forged(fake))

        await rotate(fake, route)

        assert (await accepts(fake, token), await accepts(standby, token), await expiry(fake)) == (False, False, None)


@pytest.mark.parametrize("expires_ns", [0, 1 << 62])
@on_loop
async def test_a_rekey_logs_nobody_out_and_forgeries_end_at_its_date(expires_ns):
    async with started_vault() as fake, started_standby(fake) as standby:
        real, token = await issued(standby), forged(fake, expires_ns=expires_ns)

        result = await rotate(fake, "rekey/init")
        await issued(fake, ttl=DAY)

        assert (result[EXPIRY_FIELD], 1100) == (await expiry(fake), await seconds_left(fake))
        assert data_of(await fake.read("auth/token/lookup-self", token=token))["ttl"] <= 1100  # It limits leases.
        fake.clock.advance(999)
        assert await accepts(fake, real)
        fake.clock.advance(102)
        assert (await accepts(fake, token), await expiry(fake)) == (False, None)


@pytest.mark.parametrize("route", [*ROUTES, "rotate/all", "replication/dr/primary/revoke-secondary"])
@on_loop
async def test_a_revocation_ends_tokens_at_once_and_outlasts_a_restore(route):
    async with started_vault() as fake:
        token, file = await issued(fake), await saved(fake)

        await rotate(fake, route, **({} if route == "rotate/all" else REVOKE))

        assert (await accepts(fake, token), await accepts(fake, await issued(fake))) == (False, True)
        data_of(await restore(fake, file))
        assert (await accepts(fake, token), await accepts(fake, await issued(fake))) == (False, True)


@pytest.mark.parametrize(
    "fields", [{"type": "service"}, {"name": "a"}, {"accessor": "a"}, {"policies": ["root"]}, {"path": 1}]
)
@on_loop
async def test_a_forgery_cannot_be_more_than_a_batch_token(fields):
    async with started_vault() as fake:
        assert not await accepts(fake, forged(fake, **fields))


@on_loop
async def test_issuing_writes_once_in_a_tenth_of_the_lifetime():
    async with started_vault() as fake:
        revisions = set()
        for _ in range(20):
            await issued(fake)
            revisions.add(fake.view().area(AREA_CLUSTER).revision(BOUNDS))
            fake.clock.advance(10)

        assert len(revisions) == 2


@pytest.mark.parametrize("is_forwarded", [False, True])
@on_loop
async def test_a_token_that_is_issued_during_a_revocations_commit_is_valid_and_in_its_date(tmp_path, is_forwarded):
    async with paired(tmp_path) as (east, west), east.standby() as standby:
        fake, asked = east.fake, (standby if is_forwarded else east).fake
        fake.replica.holds = True
        revoking = asyncio.create_task(asked.write(DR + "primary/revoke-secondary", {"id": west.name}))
        await asyncio.sleep(0.01)
        issuing = asyncio.create_task(issued(fake))
        await asyncio.sleep(0.01)

        fake.replica.holds = False
        fake.replica.commit()

        assert await accepts(fake, await issuing)
        assert await expiry(fake) in (await revoking).warnings[-1]


def test_a_worker_raises_the_bound_unless_a_rotation_comes_first():
    with started_worker() as worker:
        worker.write(CREATE, TOKEN | {"ttl": 1})
        first = auth_of(worker.write(CREATE, TOKEN)).client_token
        assert worker.sent == PREPARED
        worker.hold(CREATE, TOKEN | {"ttl": DAY})

        worker.main.write("sys/rotate")

        second = auth_of(worker.finish()).client_token
        assert worker.sent == REDONE
        assert all(data_of(worker.read("auth/token/lookup-self", token=it))["ttl"] > 990 for it in (first, second))
        worker.main.write("sys/rotate", REVOKE)
        assert isinstance(worker.read("auth/token/lookup-self", token=first), PermissionDenied)


@on_loop
async def test_a_forgerys_event_stream_ends_with_the_rotation():
    async with started_vault() as fake, started_standby(fake) as standby:
        await fake.write("sys/policies/acl/events", {"policy": ROUTE})
        listener = await subscribe(standby, token=forged(fake, policies=["events"]))

        await rotate(fake)
        await put(fake, "a")

        assert await listener.end() == 403


@on_loop
async def test_restores_back_and_forth_keep_tokens_that_are_newer_than_the_files():
    async with started_vault() as fake:
        unused, first = forged(fake), await saved(fake)
        await rotate(fake)
        second, token = await saved(fake), await issued(fake)

        for file in (first, second):
            data_of(await restore(fake, file))

        assert (await accepts(fake, unused), await accepts(fake, token)) == (False, True)


@on_loop
async def test_another_cluster_takes_the_bounds_of_the_file():
    async with started_vault() as fake, started_vault() as other:
        unused = forged(fake)
        await rotate(fake)
        token = await issued(fake)

        await restore(other, await saved(fake), FORCE)
        other.made, other.root = fake.made, fake.root
        await other.unseal()
        await rotate(other)

        assert (await accepts(other, unused), await accepts(other, token)) == (False, True)
        assert await seconds_left(other) == 1100


@pytest.mark.parametrize(
    ("path", "fields", "days"),
    [
        ("sys/auth/token/tune", {"max_lease_ttl": DAY}, 32),
        ("team/sys/auth/token/tune", {"max_lease_ttl": 90 * DAY}, 90),
        ("team/identity/oidc/client/app", {"access_token_ttl": 50 * DAY}, 50),
    ],
)
@on_loop
async def test_keys_of_an_older_release_get_the_longest_lifetime_once(path, fields, days):
    async with started_vault() as fake:
        await as_of_an_older_release(fake)
        await fake.write("sys/namespaces/team")
        data_of(await fake.write(path, fields))
        token, file = await issued(fake), await saved(fake)
        await rotate(fake)

        await upgrade(fake)

        assert (await accepts(fake, token), days * DAY) == (True, await seconds_left(fake))
        fake.clock.advance(DAY)
        data_of(await restore(fake, file))
        assert await seconds_left(fake) == (days - 1) * DAY


@on_loop
async def test_a_failback_keeps_a_revocation_that_the_new_primary_has_missed(tmp_path):
    async with paired(tmp_path) as (east, west):
        old = await issued(east.fake)
        async with split_brain(east, west):
            await rotate(east.fake)
            await rotate(east.fake, **REVOKE)
        assert await accepts(west.fake, old)
        new = await issued(west.fake)  # Its term has the number of one that has ended.

        await east.follow(west)
        await switch_over(west, east)

        assert (await accepts(east.fake, old), await accepts(east.fake, new)) == (False, True)

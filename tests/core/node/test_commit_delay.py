"""The logins of new connections wait for each other only while that is useful."""

import asyncio

import pytest

from conclave.core.node.commit_delay import DELAY_SECONDS_MAX, GAP_SECONDS, LOGINS_MAX, CommitDelay
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import PermissionDenied, RequestError
from tests.support.fakes import on_loop, request_for, started_standby, started_vault

SHORT_GAP = GAP_SECONDS / 3


async def log_in(delay):
    """Return how long a login has waited, and when it started."""
    loop = asyncio.get_running_loop()
    arrived, started = loop.time(), loop.create_future()
    if not delay.hold(lambda: started.set_result(loop.time())):
        return 0, arrived
    return await started - arrived, started.result()


async def arriving(start, count, gap_seconds):
    """Start logins without waiting for the earlier ones."""
    tasks = []
    for _ in range(count):
        tasks.append(asyncio.ensure_future(start()))
        await asyncio.sleep(gap_seconds)
    return tasks


@on_loop
async def test_rare_logins_never_wait():
    delay = CommitDelay()

    results = await asyncio.gather(*await arriving(lambda: log_in(delay), 20, 1.1 * GAP_SECONDS))

    assert {waited for waited, _ in results} == {0}


@pytest.mark.parametrize("gap_seconds", [GAP_SECONDS / 20, SHORT_GAP, 0.7 * GAP_SECONDS])
@on_loop
async def test_frequent_logins_start_together_within_both_limits(gap_seconds):
    delay = CommitDelay()

    results = await asyncio.gather(*await arriving(lambda: log_in(delay), 200, gap_seconds))

    starts = [started for _, started in results]
    assert len(set(starts)) < 25
    assert max(map(starts.count, starts)) <= LOGINS_MAX
    assert max(waited for waited, _ in results) < DELAY_SECONDS_MAX + 0.001


@pytest.mark.parametrize("clients", [1, 2, 4, LOGINS_MAX - 1])
@on_loop
async def test_clients_that_wait_for_each_response_are_hardly_slowed(clients):
    delay = CommitDelay()

    async def client():
        waited_seconds = 0
        for _ in range(1000):
            await asyncio.sleep(0.002)
            waited_seconds += (await log_in(delay))[0]
        return waited_seconds

    assert max(await asyncio.gather(*[client() for _ in range(clients)])) < 1000 * 0.002 / 10


@on_loop
async def test_after_a_burst_only_one_rare_login_waits():
    delay = CommitDelay()
    await asyncio.gather(*await arriving(lambda: log_in(delay), 12, SHORT_GAP))

    results = await asyncio.gather(*await arriving(lambda: log_in(delay), 5, 1))

    assert [waited > 0 for waited, _ in results] == [True, False, False, False, False]


async def with_role(fake):
    await fake.write("sys/auth/approle", {"type": "approle"})
    await fake.write("auth/approle/role/r", {"role_id": "r"})
    await fake.write("auth/approle/role/r/custom-secret-id", {"secret_id": "right"})
    await fake.write("auth/approle/login", {"role_id": "r", "secret_id": "right"}, token="")


def login(fake, secret_id="right", *, is_first=True):
    fields = {"role_id": "r", "secret_id": secret_id}
    return fake.start(request_for(Operation.UPDATE, "auth/approle/login", fields, follows_handshake=is_first))


@pytest.mark.parametrize(("is_first", "entries"), [(True, 2), (False, 9)])
@on_loop
async def test_only_the_logins_of_new_connections_share_an_entry(is_first, entries):
    async with started_vault() as fake:
        await with_role(fake)
        before = fake.vault.store.overlay.applied_index

        outcomes = await asyncio.gather(*await arriving(lambda: login(fake, is_first=is_first), 9, SHORT_GAP))

        assert len({each.auth.client_token for each in outcomes}) == 9
        assert fake.vault.store.overlay.applied_index - before == entries


@on_loop
async def test_a_waiting_login_fails_if_its_secret_id_is_destroyed_meanwhile():
    async with started_vault() as fake:
        await with_role(fake)
        first, *waiting = await arriving(lambda: login(fake), 4, SHORT_GAP)

        await fake.write("auth/approle/role/r/secret-id/destroy", {"secret_id": "right"})

        assert isinstance(await first, Response)
        assert all(isinstance(each, RequestError) for each in await asyncio.gather(*waiting))


@on_loop
async def test_waiting_guesses_lock_out_a_later_right_login():
    async with started_vault() as fake:
        await with_role(fake)

        await arriving(lambda: login(fake, "wrong"), 10, SHORT_GAP)

        assert isinstance(await login(fake), PermissionDenied)


@on_loop
async def test_waiting_logins_go_to_the_next_leader():
    async with started_vault() as fake, started_standby(fake) as standby:
        await with_role(fake)
        logins = await arriving(lambda: login(fake), 5, SHORT_GAP)

        fake.replica.follow()
        standby.replica.term = fake.replica.term
        standby.replica.lead()

        assert {type(each) for each in await asyncio.gather(*logins)} == {Response}


@pytest.mark.parametrize("stops", [False, True])
@on_loop
async def test_waiting_logins_are_rejected_by_a_node_that_is_sealed_or_stops(stops):
    async with started_vault() as fake:
        await with_role(fake)
        _, *waiting = await arriving(lambda: login(fake), 5, SHORT_GAP)

        await (fake.stop() if stops else fake.write("sys/seal"))

        assert all(isinstance(each, RequestError) for each in await asyncio.gather(*waiting))

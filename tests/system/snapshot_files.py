"""Short ways for tests to save the state to a file and restore it, and to hold a restoring at any stage."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock, patch

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Request, Response
from conclave.storage.state.writeset import Stage, WriteSet
from conclave.system.backup.setbacks.report import Setbacks
from conclave.system.backup.snapshots import Snapshots
from tests.support.fakes import FakeVault, data_of, request_for, until

PATH = "sys/storage/raft/snapshot"
FORCE = PATH + "-force"
DRY_RUN = PATH + "-dry-run"


async def pieces_of(content: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(content), 1000):
        yield content[start : start + 1000]


async def saved(fake: FakeVault) -> bytes:
    outcome = await fake.read(PATH)
    assert isinstance(outcome, Response), outcome
    assert outcome.download is not None
    content = b"".join([piece async for piece in outcome.download])
    outcome.download.close()
    return content


def restoring(content: bytes, fake: FakeVault, path: str = PATH) -> Request:
    request = request_for(Operation.UPDATE, path, token=fake.root)
    request.upload = pieces_of(content)
    return request


async def restore(fake: FakeVault, content: bytes, path: str = PATH) -> Outcome:
    return await fake.start(restoring(content, fake, path))


async def revert_to(fake, content):
    """Go back like a copy of the disks, which keeps no credential and revokes no lease."""
    with patch.object(Snapshots, "_compare", AsyncMock(return_value=Setbacks({}))):
        assert await restore(fake, content) == Response()


async def saved_before(fake: FakeVault) -> bytes:
    """Return the file of a state with the value "before", which is "after" when this returns."""
    await written(fake, "before")
    content = await saved(fake)
    await written(fake, "after")
    return content


async def written(fake: FakeVault, value: str) -> None:
    assert isinstance(await fake.write("secret/data/a", {"data": {"v": value}}), Response)


async def value(fake: FakeVault) -> str:
    found = data_of(await fake.read("secret/data/a"))["data"]["v"]
    assert isinstance(found, str)
    return found


def held_stages(fake: FakeVault) -> list[Stage]:
    return [WriteSet.decode(data).stage for _, _, data in fake.replica.waiting if data]


async def hold_at(fake: FakeVault, stage: Stage) -> None:
    """Commit what a restoring proposes until it has proposed this, which is held."""
    while True:
        await until(lambda: bool(fake.replica.waiting))
        if (held := held_stages(fake)[0]) is stage or (held.swaps and stage.swaps):
            return
        fake.replica.commit(1)


async def restoring_held_at(fake: FakeVault, stage: Stage, content: bytes, path: str = PATH) -> asyncio.Future[Outcome]:
    """Begin to restore a file, and hold what it proposes from this stage on."""
    fake.replica.holds = True
    restored = fake.start(restoring(content, fake, path))
    await hold_at(fake, stage)
    return restored


def lead_again(fake: FakeVault) -> None:
    """Lead a new term, in which nothing is held."""
    fake.replica.holds = False
    fake.replica.lead()


async def reported(fake: FakeVault, content: bytes, path: str = PATH, **query: str) -> Response:
    """Restore a file, and return the report."""
    request = restoring(content, fake, path)
    request.query = {"report": "true", **query}
    outcome = await fake.start(request)
    assert isinstance(outcome, Response), outcome
    return outcome


def names_in(report: Response) -> dict[str, list[str]]:
    return {each["kind"]: each["names"] for each in report.data["setbacks"]}

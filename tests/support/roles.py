"""Gives a vault in memory a role in replication, without an archive."""

import contextlib

from conclave.core.state.role import Mode, Role, store_role
from tests.support.fakes import started_vault


def view_with(fake, mode):
    """Return a change of the role, which is not proposed yet."""
    view = fake.view()
    store_role(view, Role(mode, "main"))
    return view


async def demote(fake):
    await fake.commit(view_with(fake, Mode.SECONDARY))


async def promote(fake):
    await fake.commit(view_with(fake, Mode.PRIMARY))


@contextlib.asynccontextmanager
async def started_secondary():
    async with started_vault() as fake:
        await demote(fake)
        yield fake

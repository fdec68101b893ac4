"""The steps of a server's stop."""

from conclave.system.assembly import bounded
from tests.support.fakes import on_loop


@on_loop
async def test_a_bug_in_a_step_is_logged_and_does_not_end_the_stop(caplog):
    async def step():
        raise KeyError

    await bounded("a feature", step(), 60)

    assert caplog.messages == ["did not stop cleanly"]

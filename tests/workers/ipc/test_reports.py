"""A worker's log lines."""

import asyncio
import logging
from types import SimpleNamespace

from conclave.workers.ipc.reports import LogSender


def test_a_line_is_dropped_while_the_loop_closes():
    class Loop(asyncio.SelectorEventLoop):
        def call_soon_threadsafe(self, *args):
            self.close()
            return super().call_soon_threadsafe(*args)

    async def new_sender():
        return LogSender(SimpleNamespace(tell=lines.append))

    lines, loop = [], Loop()
    loop.run_until_complete(new_sender()).handle(logging.makeLogRecord({"msg": "late"}))

    assert (loop.is_closed(), lines) == (True, [])

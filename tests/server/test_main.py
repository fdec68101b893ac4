"""The server as a process, in what needs no server; `tests/e2e/processes/test_server.py` has the rest."""

import subprocess
import sys

WITH_A_THREAD_THAT_HANGS = """\
import asyncio, time
from conclave.server.main import end_within

async def run():
    asyncio.get_running_loop().run_in_executor(None, time.sleep, 3600)
    end_within(0.01)

asyncio.run(run())
"""


def test_a_thread_that_hangs_does_not_hold_up_the_end() -> None:
    done = subprocess.run([sys.executable, "-c", WITH_A_THREAD_THAT_HANGS], timeout=60, check=False)

    assert done.returncode == 0

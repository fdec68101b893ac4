"""The exit of a process that has used a bucket."""

import subprocess
import sys

import pytest

SLOW_LIBRARY_THREAD = """
import asyncio, os, sys, time
from conclave.storage.archive.urls import open_url

class Loop(asyncio.SelectorEventLoop):
    def call_soon_threadsafe(self, *arguments, **options):
        super().call_soon_threadsafe(*arguments, **options)
        for _ in range(300):  # The thread has delivered its result, and now waits for a core.
            time.sleep(0.001)

with asyncio.Runner(loop_factory=Loop) as runner:
    print(runner.run(open_url(sys.argv[1], os.environ).list()))
"""


@pytest.mark.servers
def test_a_process_exits_cleanly_while_a_thread_of_the_library_is_slow(bucket):
    command = [sys.executable, "-c", SLOW_LIBRARY_THREAD, bucket.url()]

    ended = subprocess.run(command, env=bucket.variables, capture_output=True, timeout=60, check=False)

    assert (ended.returncode, ended.stdout, ended.stderr) == (0, b"{}\n", b"")

"""The ids of requests."""

import subprocess
import sys
from uuid import UUID

from conclave.api.handler import new_request_id

FORK = """
import os
from conclave.api.handler import new_request_id
new_request_id()
if os.fork():
    os.wait()
print(new_request_id())
"""


def test_ids_differ_and_are_spelled_as_uuids():
    ids = [new_request_id() for _ in range(1000)]

    assert sorted({str(UUID(each)) for each in ids}) == sorted(ids)


def test_a_forked_process_has_its_own_ids():
    child, parent = subprocess.check_output([sys.executable, "-c", FORK]).split()

    assert child != parent

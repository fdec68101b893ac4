"""The rules for a mount's own credential, which every system that rotates one must keep."""

import json
import re
import select
import socket
from contextlib import contextmanager, suppress

import pytest

from conclave.sdk import InvalidRequest, RequestError
from conclave.sdk.root_credentials.credential import KEPT, MOVED
from conclave.testing.contract.server import TrialServer


@contextmanager
def configured(contract, path):
    """Yield a server that is set up, and the first configuration at the path."""
    written = {}

    class Recording(TrialServer):
        def write(self, path, fields=None, **more):
            written.setdefault(path, fields)
            return super().write(path, fields, **more)

    contract.reset()
    with Recording() as vault:
        contract.set_up(vault)
        yield vault, written[path]


def reported(vault, kind="overdue-secret"):
    return [each["path"] for each in vault.read("sys/reports/findings", {"kind": kind}).data["findings"]]


def check_schedule(contract, path):
    """The credential rotates twice, although its first configuration is written again. No new address gets it."""
    with configured(contract, path) as (vault, first), socket.create_server(("127.0.0.1", 0)) as other:
        vault.write(path, {"rotation_period": "2h"})
        vault.record_events()
        for _ in range(2):
            vault.take_events()
            for seconds in (7201, 61, 600):
                vault.advance(seconds)
            assert [each.type.partition("/")[2] for each in vault.take_events()] == ["root-rotate"]
            assert vault.write(path, first).warnings == [KEPT]
        assert (vault.read(path).data["rotation_period"], reported(vault)) == (7200, [])

        moved = json.loads(re.sub(r"(?<=127\.0\.0\.1:)\d+", str(other.getsockname()[1]), json.dumps(first)))
        addresses = [name for name in first if moved[name] != first[name] and name != "credentials"]
        assert addresses
        for name in addresses:
            with pytest.raises(InvalidRequest, match=MOVED):
                vault.write(path, first | {name: moved[name]})
        assert not select.select([other], [], [], 0)[0]


def check_proof(contract, path, rotate, spoil, works):
    """After `spoil()`, no new credential logs in. That is reported, and the mount still `works(vault)`."""
    with configured(contract, path) as (vault, _):
        spoil()
        with suppress(RequestError):
            vault.write(rotate)
        for seconds in (61, 3600):
            vault.advance(seconds)

        assert reported(vault) == [path]
        assert works(vault)

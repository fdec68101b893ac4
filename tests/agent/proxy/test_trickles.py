"""A request that trickles does not keep a connection of the agent."""

from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace

import pytest

from conclave.agent.proxy import listeners


@pytest.mark.parametrize(("size", "outcome"), [(1, pytest.raises(TimeoutError)), (10_240, nullcontext())])
def test_a_body_must_keep_the_pace(size, outcome, monkeypatch):
    monkeypatch.setattr(listeners, "time", SimpleNamespace(monotonic=count(step=10).__next__))
    pieces = iter([b"PUT /v1/a HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (50 * size), *[b" " * size] * 50])

    with outcome:
        assert listeners._Connection(SimpleNamespace(recv=lambda _: next(pieces)), 1 << 20).receive()

"""Machines whose wall clocks a test sets, and the exchange of their readings."""

import datetime as dt
import itertools

from conclave.cluster.clocks import Clocks, Progress
from tests.support.fakes import START_NS

HOUR = 3600
DECADE = 3650 * 24 * HOUR


class World:
    """The true time, in seconds since the start of the test."""

    def __init__(self) -> None:
        self.seconds = 0.0

    @property
    def now_ns(self) -> int:
        return START_NS + int(self.seconds * 1e9)


class Machine:
    """A machine whose wall clock is `wrong_seconds` ahead."""

    def __init__(self, world: World, name: str, wrong_seconds: float = 0) -> None:
        self.name = name
        self.wrong_seconds = wrong_seconds
        self.clocks = Clocks(
            name,
            lambda: world.seconds + 1000 * ord(name[-1]),
            lambda: dt.datetime.fromtimestamp(world.now_ns / 1e9 + self.wrong_seconds, dt.UTC),
        )
        self.clocks.connect(lambda: Progress(0, is_settled=False, is_active=False))


def exchange(*machines: Machine) -> None:
    """Let each machine announce itself to the others."""
    for sender, receiver in itertools.permutations(machines, 2):
        _send(sender, receiver)


def _send(one: Machine, other: Machine) -> None:
    if other.clocks.heard(one.name, one.clocks.reading()):
        _send(other, one)

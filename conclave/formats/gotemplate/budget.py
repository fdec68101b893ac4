"""The limits on the work of rendering one template.

Clients write templates, and the server renders them on its event loop. Without limits, one template could block the server
or fill its memory.

The execution counts a step for each node and operand, and the characters of each function's arguments and result. That is
enough for a function whose result is at most a small multiple of its arguments. A function whose result can be much larger
must call `reserve` before it builds the result. A function that loops in Python must call `spend`. Templates that a function
renders share the budget of their caller.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple


class Budget(NamedTuple):
    """The limits of one template.

    Attributes:
        tokens: the pieces of its text: words, signs, and the text between `{{ actions }}`.
        steps: nodes, operands and loop iterations; a step takes a few microseconds.
        value_characters: the length of any one text: the template, its output, or a value.
        characters: the total length of the output and of all arguments and results of functions.
    """

    tokens: int
    steps: int
    value_characters: int
    characters: int


SERVER_BUDGET: Final = Budget(tokens=16_384, steps=9_000, value_characters=32_768, characters=131_072)
"""Enough for any template of 16,384 characters without loops. The name of an account takes 20 steps."""
AGENT_BUDGET: Final = Budget(tokens=2_000_000, steps=2_000_000, value_characters=16 << 20, characters=1 << 30)
"""Allows some seconds of work, because the agent's templates come from its own operator."""


class Exhausted(Exception):
    """The budget is used up. Not a `ValueError`, so that no function mistakes it for an invalid argument."""


class Meter:
    """The rest of a budget."""

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self._steps = budget.steps
        self._characters = budget.characters

    def step(self, count: int = 1) -> None:
        """Count steps."""
        self._steps -= count
        if self._steps < 0:
            raise Exhausted(f"it takes more than {self._budget.steps} steps")

    def reserve(self, characters: int) -> None:
        """Check the length of one value."""
        if characters > self._budget.value_characters:
            raise Exhausted(f"a value or the result has more than {self._budget.value_characters} characters")

    def count(self, value: object) -> None:
        """Count the characters of a string; other values have none."""
        if isinstance(value, (str, bytes)):
            self.reserve(len(value))
            self._characters -= len(value)
            if self._characters < 0:
                raise Exhausted(f"its values have more than {self._budget.characters} characters in all")


_METER: Final[ContextVar[Meter | None]] = ContextVar("meter", default=None)


@contextmanager
def metered(budget: Budget) -> Iterator[Meter]:
    """Count the work of a rendering. Within another rendering, it yields the meter of that one, and ignores `budget`."""
    meter = _METER.get() or Meter(budget)
    previous = _METER.set(meter)
    try:
        yield meter
    finally:
        _METER.reset(previous)


def reserve(characters: int) -> None:
    """End the rendering if a value of this length would be too large."""
    if meter := _METER.get():
        meter.reserve(characters)


def spend(steps: int) -> None:
    """Count the steps of a function; end the rendering if they are too many."""
    if meter := _METER.get():
        meter.step(steps)

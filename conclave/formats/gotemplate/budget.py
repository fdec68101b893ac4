"""The limits on the work of one rendering. Text that a client writes runs on the server's event loop.

The execution counts each node and operand, and the arguments and the result of each function. That limits every function
whose result is a small multiple of its arguments. Any other calls `reserve` before it builds its result, and one that loops
in Python calls `spend`. Templates that a function renders share the budget of their caller.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple


class Budget(NamedTuple):
    """The limits of one template.

    Attributes:
        tokens: of its text: words, signs, and the text between actions.
        steps: nodes, operands and loop iterations; a step takes a few microseconds.
        value_characters: of its text, of its output, and of each value.
        characters: of the output, and all arguments and results together.
    """

    tokens: int
    steps: int
    value_characters: int
    characters: int


SERVER_BUDGET: Final = Budget(tokens=16_384, steps=9_000, value_characters=32_768, characters=131_072)
"""Enough for any template of 16,384 characters without loops. The name of an account takes 20 steps."""
AGENT_BUDGET: Final = Budget(tokens=2_000_000, steps=2_000_000, value_characters=16 << 20, characters=1 << 30)
"""Some seconds. The agent's templates come from its own operator."""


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
    """Count the work of a rendering."""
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

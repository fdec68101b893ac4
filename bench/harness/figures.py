"""The result of measuring a layer."""

from typing import Final

from msgspec import Struct

REPETITIONS: Final = 7


class Figure(Struct, frozen=True):
    """The cost of one operation of a layer."""

    layer: str
    name: str
    microseconds: float
    spread_microseconds: float  # between the first and the third quartile
    cpu_microseconds: float = 0.0
    """Of the thread that did the work (or of this process if there are several), in the best repetition."""

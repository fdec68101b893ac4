"""The results of a stress measurement, with their limits."""

from collections.abc import Callable

from msgspec import Struct

type Say = Callable[[str], None]


class Check(Struct, frozen=True):
    """One figure.

    Attributes:
        bound: the limit; None: informative only.
    """

    item: str
    what: str
    value: float
    unit: str
    bound: float | None = None

    @property
    def is_within_limit(self) -> bool:
        """Whether the value is within its limit."""
        return self.bound is None or self.value <= self.bound

    def __str__(self) -> str:
        bound = "" if self.bound is None else f" (limit {self.bound:g}{'' if self.is_within_limit else ': EXCEEDED'})"
        return f"{self.item}: {self.what}: {self.value:.2f} {self.unit}{bound}"


def limited(item: str, what: str, value: float, bound: float, unit: str) -> Check:
    """Return a figure with a limit."""
    return Check(item, what, value, unit, bound)


def unlimited(item: str, what: str, value: float, unit: str) -> Check:
    """Return a figure without a limit."""
    return Check(item, what, value, unit)

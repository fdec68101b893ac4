"""Declares the parameter types of short functions, and limits the size of their results."""

from collections.abc import Callable
from typing import Any, Final

type Function = Callable[..., Any]
type Table = dict[str, Function]

SIZE_MAX: Final = 100_000
"""The most elements or characters that a function generates from a number."""


def bounded(size: int) -> int:
    """Return a size.

    Raises:
        ValueError: it is negative or too large.
    """
    if not 0 <= size <= SIZE_MAX:
        raise ValueError(f"the size must be between 0 and {SIZE_MAX}")
    return size


def of_text(function: Callable[[str], object]) -> Function:

    def call(text: str) -> object:
        return function(text)

    return call


def of_two_strings(function: Callable[[str, str], object]) -> Function:
    """Declare a function of two strings. It gets the piped one first, like a method of `str`."""

    def call(argument: str, text: str) -> object:
        return function(text, argument)

    return call


def of_list(function: Callable[[list[Any]], object]) -> Function:

    def call(items: list[Any]) -> object:
        return function(items)

    return call

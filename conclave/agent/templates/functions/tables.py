"""Helpers for the *tables* of this package, which map the name of a template function to its Python function.

The template engine reads a function's annotations to check and convert its arguments (`formats/gotemplate/functions.py`). A
lambda or a method of `str` has none. So `of_text`, `of_two_strings` and `of_list` wrap one in an annotated function:

    "trimPrefix": of_two_strings(str.removeprefix)      {{ "v1" | trimPrefix "v" }} calls str.removeprefix("v1", "v")
"""

from collections.abc import Callable
from typing import Any, Final

type Function = Callable[..., Any]
type Table = dict[str, Function]

SIZE_MAX: Final = 100_000
"""The most elements or characters that a function generates from a number."""


def bounded(size: int) -> int:
    """Return the size unchanged, after checking that a function may generate a result that large.

    Raises:
        ValueError: it is negative or too large.
    """
    if not 0 <= size <= SIZE_MAX:
        raise ValueError(f"the size must be between 0 and {SIZE_MAX}")
    return size


def of_text(function: Callable[[str], object]) -> Function:
    """Declare a function of one string."""

    def call(text: str) -> object:
        return function(text)

    return call


def of_two_strings(function: Callable[[str, str], object]) -> Function:
    """Declare a function of two strings. A template passes the piped string last, but `function` gets it first."""

    def call(argument: str, text: str) -> object:
        return function(text, argument)

    return call


def of_list(function: Callable[[list[Any]], object]) -> Function:
    """Declare a function of one list."""

    def call(items: list[Any]) -> object:
        return function(items)

    return call

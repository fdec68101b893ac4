"""The results of checks: a tree, in which a group has the worst status of its members. Pure.

The form of the text and the names in the document are those of Vault's command.
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Any, Final

from msgspec import Struct

from conclave.formats.redaction import redacted


class Status(IntEnum):
    """The outcome of a check, from harmless to bad."""

    SKIPPED = 0
    OK = 1
    WARN = 2
    FAIL = 3


_LABELS: Final = {Status.SKIPPED: "skipped", Status.OK: "success", Status.WARN: "warning", Status.FAIL: "failure"}


class Result(Struct, frozen=True):
    """The result of one check, or of a group.

    Attributes:
        advice: what to do about a warning or a failure.
    """

    name: str
    status: Status
    message: str = ""
    advice: str = ""
    children: tuple[Result, ...] = ()

    def walk(self) -> Iterator[Result]:
        """Yield this result and all below it."""
        yield self
        for child in self.children:
            yield from child.walk()

    def lines(self, indent: str = "") -> Iterator[str]:
        """Yield the tree as text."""
        message = f": {redacted(self.message)}" if self.message else ""
        yield f"{indent}[ {_LABELS[self.status]} ] {self.name}{message}"
        if self.advice:
            yield f"{indent}  {self.advice}"
        for child in self.children:
            yield from child.lines(indent + "  ")

    def document(self) -> dict[str, Any]:
        """Return the tree as plain values."""
        shown: dict[str, Any] = {"name": self.name, "status": self.status.name.lower()}
        if self.message:
            shown["message"] = redacted(self.message)
        shown["Advice"] = self.advice
        if self.children:
            shown["children"] = [child.document() for child in self.children]
        return shown


def group(name: str, results: Iterable[Result]) -> Result:
    """Return several results under one name."""
    children = tuple(results)
    return Result(name, max((child.status for child in children), default=Status.SKIPPED), children=children)

"""Names that Vault can store, but that no request to Conclave can contain. Pure."""

from typing import Final

_SPECIAL_SEGMENTS: Final = frozenset({"", ".", ".."})


def is_requestable(path: str) -> bool:
    return path.isprintable() and _SPECIAL_SEGMENTS.isdisjoint(path.split("/"))


def requestable(path: str) -> str:
    """Return a similar path in the same folder, if that is valid: a tab becomes "_x0009_", and the segment ".." "_.."."""
    escaped = "".join(each if each.isprintable() else f"_x{ord(each):04X}_" for each in path)
    return "/".join(f"_{each}" if each in _SPECIAL_SEGMENTS else each for each in escaped.split("/"))

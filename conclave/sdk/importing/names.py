"""Names that Vault can store, but that no request to Conclave can contain. Pure.

An imported object with such a name could never be read or deleted. So an importer reports the object, or renames it.
"""

from typing import Final

_SPECIAL_SEGMENTS: Final = frozenset({"", ".", ".."})


def is_requestable(path: str) -> bool:
    """Tell whether a path has only printable characters, and no segment between its slashes is empty, "." or ".."."""
    return path.isprintable() and _SPECIAL_SEGMENTS.isdisjoint(path.split("/"))


def requestable(path: str) -> str:
    """Return a similar path that `is_requestable`. Valid segments stay as they are, so a valid folder stays the same.

    An unprintable character becomes its code: a tab gives `_x0009_`. A special segment gets an underscore: `..` gives `_..`.
    """
    escaped = "".join(each if each.isprintable() else f"_x{ord(each):04X}_" for each in path)
    return "/".join(f"_{each}" if each in _SPECIAL_SEGMENTS else each for each in escaped.split("/"))

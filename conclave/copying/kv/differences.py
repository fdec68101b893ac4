"""Compares the current data of two secrets or trees, key by key. A deleted or destroyed secret counts as absent.

Each side is a `Folder`: a mount, and a path in it (`Folder.key`). The paths of secrets are relative to that folder. The empty
path stands for the secret at the folder's own path, so two single secrets are compared as two folders at the path "".
"""

import heapq
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import NamedTuple

from conclave.copying.kv.comparison import is_same_data
from conclave.copying.kv.model import Folder
from conclave.copying.kv.reading import read_current
from conclave.copying.kv.trees import walk
from conclave.copying.outcome import Report
from conclave.copying.remote import Refused, Remote, concurrently
from conclave.formats import typed_json
from conclave.formats.typed_json import Raw


class Difference(NamedTuple):
    """The values at one path of both trees; None where there is no secret. With a `problem`, they are unknown."""

    path: str
    left: dict[str, Raw] | None = None
    right: dict[str, Raw] | None = None
    problem: str = ""

    def keys(self) -> list[tuple[str, str]]:
        """Return the sorted keys, each with "added" (only right), "removed" (only left), "changed" or "equal"."""
        left = self.left or {}
        right = self.right or {}
        changes = []
        for key in sorted(left.keys() | right.keys()):
            if key not in left:
                change = "added"
            elif key not in right:
                change = "removed"
            elif is_same_data(left[key], right[key]):
                change = "equal"
            else:
                change = "changed"
            changes.append((key, change))
        return changes

    @property
    def change(self) -> str:
        """The change of the whole secret, as one of the words of `keys`."""
        if self.left is None and self.right is not None:
            return "added"
        if self.left is not None and self.right is None:
            return "removed"
        return "equal" if all(change == "equal" for _, change in self.keys()) else "changed"


def values_of(data: Raw) -> dict[str, Raw]:
    """Return the keys and values of a version; none if it has no data."""
    return {} if data in (b"", b"null") else typed_json.decode(data, dict[str, Raw])


def walk_both(
    remote: Remote, left: Folder, right: Folder, report: Report, *, with_itself: bool = True
) -> Iterator[str]:
    """Yield the paths that are in either tree, sorted. Without `with_itself`, the empty path is left out."""
    walks = (walk(remote, folder, report, with_itself=with_itself) for folder in (left, right))
    # Both walks are sorted. So a path of both trees comes twice in a row, and `groupby` yields it once.
    return (path for path, _ in groupby(heapq.merge(*walks)))


def compare(remote: Remote, left: Folder, right: Folder, paths: Iterable[str]) -> Iterator[Difference]:
    """Yield one result for each path, in their order."""

    def values(folder: Folder, path: str) -> dict[str, Raw] | None:
        if not folder.key and not path:  # This is the mount itself, which cannot be a secret.
            return None
        secret = read_current(remote, folder, path)
        return None if secret is None else values_of(secret.data)

    def compare_one(path: str) -> Difference:
        try:
            return Difference(path, values(left, path), values(right, path))
        except Refused as error:
            return Difference(path, problem=str(error))

    return concurrently(compare_one, paths, remote)

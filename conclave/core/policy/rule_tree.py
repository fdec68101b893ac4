"""The paths of a token's rules as a tree of segments. Pure.

The tree does not decide requests. It tells which names the rules distinguish in a folder, so that one decision of the `Acl`
can stand for all other names, and which names the rules spell out.
"""

from collections.abc import Iterable, Sequence


class Branch:
    """The rules that go on after the same segments.

    Attributes:
        names: the branches after each literal segment.
        wildcard: the branch after `+`.
        stems: the last segments of rules that end in `*`, without it.
        granted: the literal segments and stems of rules that grant something.
        toward_wildcard: the segments of such rules that have a folder `+` here or further on.
    """

    __slots__ = ("granted", "names", "stems", "toward_wildcard", "wildcard")

    def __init__(self) -> None:
        self.names: dict[str, Branch] = {}
        self.wildcard: Branch | None = None
        self.stems: list[str] = []
        self.granted: set[str] = set()
        self.toward_wildcard: set[str] = set()


def rule_tree(rules: Iterable[tuple[str, bool]], *, has_wildcards: bool = True) -> Branch:
    """Return the tree of rules, each given by its path and by whether it grants something."""
    root = Branch()
    for path, grants in rules:
        segments = path.split("/")
        wildcards = segments[:-1].count("+") if has_wildcards and grants else 0
        stem = segments.pop()[:-1] if has_wildcards and path.endswith("*") else ""
        branch = root
        for segment in segments:
            if wildcards:
                branch.toward_wildcard.add(segment)
                wildcards -= segment == "+"
            branch = _grown(branch, None if has_wildcards and segment == "+" else segment, grants=grants)
        if stem:
            branch.stems.append(stem)
        if stem and grants:
            branch.granted.add(stem)
    return root


def _grown(branch: Branch, name: str | None, *, grants: bool) -> Branch:
    if name is None:
        branch.wildcard = branch.wildcard or Branch()
        return branch.wildcard
    if not name:  # The rule ends in a slash, or matches no secret.
        return Branch()
    if grants:
        branch.granted.add(name)
    return branch.names.get(name) or branch.names.setdefault(name, Branch())


def descend(branches: Sequence[Branch], folder: str) -> Sequence[Branch]:
    """Return the branches with the rules that go on below a folder ("a/b/"); the folder is relative to `branches`."""
    for name in folder.split("/")[:-1]:
        below = (each for branch in branches for each in (branch.names.get(name), branch.wildcard))
        branches = [each for each in below if each is not None and (each.names or each.stems or each.wildcard)]
    return branches

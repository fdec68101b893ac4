"""The paths of a token's rules as a tree of segments. Pure.

A search may show only the secrets that a token can see (`core/search/visibility.py`), and asking the `Acl` about every secret
would be slow. The tree does not decide requests. It tells which names the rules distinguish in a folder, so that one decision
of the `Acl` can stand for all other names. It also tells which names the rules spell out.

A *segment* is a part of a path between slashes. A *stem* is the text before the `*` in a rule's last segment. For the rules
`kv/app/db`, `kv/web*` and `kv/+/shared`, the `Branch` after "kv" has the name "app", the stem "web", and a wildcard branch.
"""

import sys
from collections.abc import Iterable, Sequence
from functools import cached_property

from msgspec import Struct

from conclave.core.policy.rule_index import Span


class _Rules(Struct, frozen=True):
    """All rules of a tree, sorted by their paths.

    Attributes:
        paths, grants, wildcards: parallel lists, with one item for each rule.
        grants: whether the rule grants something.
        wildcards: the index in the rule's path of the last `+` that stands for a folder: 2 for `a/+/b`. It is -1 if there is
            none, or if the rule grants nothing.
        has_wildcards: False if `+` and `*` are ordinary characters, as in the paths that a client has typed.
    """

    paths: list[str]
    grants: list[bool]
    wildcards: list[int]
    has_wildcards: bool


class _Level(Struct):
    """The attributes of a `Branch`."""

    names: dict[str, Branch] = {}
    wildcard: Branch | None = None
    stems: list[str] = []
    granted: set[str] = set()
    toward_wildcard: set[str] = set()


class Branch:
    """The rules that go on after the same segments. They are examined at the first use of an attribute.

    Args:
        span: the range of these rules in `rules.paths`, and the length of their common start. None if no rule goes on.
    """

    def __init__(self, rules: _Rules, span: Span | None) -> None:
        self._rules = rules
        self._span = span

    @property
    def names(self) -> dict[str, Branch]:
        """The branches after each literal segment."""
        return self._level.names

    @property
    def wildcard(self) -> Branch | None:
        """The branch after `+`."""
        return self._level.wildcard

    @property
    def stems(self) -> list[str]:
        """The last segments of rules that end in `*`, without it."""
        return self._level.stems

    @property
    def granted(self) -> set[str]:
        """The literal segments and stems of rules that grant something."""
        return self._level.granted

    @property
    def toward_wildcard(self) -> set[str]:
        """The segments that lead to a granting rule with `+` as a folder, here or further on.

        For `a/+/b`, that is "a" at the top of the tree, and "+" itself in the branch after "a".
        """
        return self._level.toward_wildcard

    @cached_property
    def bounds(self) -> list[str]:
        """The sorted paths at which the set of matching rules can change; search decides once for each range between them.

        For the name "a", the secret is the range from "a" to before "a" + NUL, and the folder is that from "a/" to before
        "a0". The range of a stem ends at its `successor`.
        """
        found = [name + end for name in sorted((*self.names, *self.stems)) for end in ("", "\0", "/", "0")]
        return sorted([*found, *filter(None, map(successor, self.stems))])  # "0" is the character after "/"

    @cached_property
    def _level(self) -> _Level:
        rules = self._rules
        level = _Level()
        if self._span is None:
            return level
        # Each segment comes either with the `span` of the rules that go on below it, or with None for the one rule that ends
        # in it. Either way, its rules are those from `start` to before `end`. For the rules `a` and `a/b`, "a" comes twice:
        # first with None, and then with its span. So the branch with rules replaces the empty one.
        for segment, start, span in self._span.split(rules.paths):
            name = segment
            end = span.end if span else start + 1
            # `offset` is the index at which this segment starts in each path. So this finds a rule that grants something,
            # and has a `+` for a folder here or further on.
            if span and max(rules.wildcards[start:end]) >= self._span.offset:
                level.toward_wildcard.add(name)
            if rules.has_wildcards and name == "+":
                level.wildcard = Branch(rules, span)
                continue
            if rules.has_wildcards and span is None and name.endswith("*"):
                name = name[:-1]
                # A bare `*` matches all names alike, so it gives no stem.
                level.stems += [name] if name else []
            # A segment is empty in `a/` and in `a//b`. No secret or folder has that name, so it gets no branch.
            elif name:
                level.names[name] = Branch(rules, span)
            if name and any(rules.grants[start:end]):
                level.granted.add(name)
        return level


def rule_tree(rules: Iterable[tuple[str, bool]], *, has_wildcards: bool = True) -> Branch:
    """Return the tree of rules, each given by its path and by whether it grants something."""
    by_path = dict(rules)
    paths = sorted(by_path)
    grants = [by_path[path] for path in paths]
    # The added slash also finds a `+` at the start, and makes the result the index of that `+` in the path itself.
    wildcards = [f"/{path}".rfind("/+/") if has_wildcards and "+" in path and by_path[path] else -1 for path in paths]
    return Branch(_Rules(paths, grants, wildcards, has_wildcards), Span(0, len(paths), 0))


def descend(branches: Sequence[Branch], folder: str) -> Sequence[Branch]:
    """Return the branches with the rules that go on below a folder ("a/b/"); the folder is relative to `branches`."""
    for name in folder.split("/")[:-1]:
        below = (each for branch in branches for each in (branch.names.get(name), branch.wildcard))
        # A branch that distinguishes no names is left out: one without rules, or with only a bare `*`.
        branches = [each for each in below if each is not None and (each.names or each.stems or each.wildcard)]
    return branches


def successor(prefix: str) -> str:
    """Return the lowest text after all that start with a prefix, such as "wec" for "web"; empty if there is none."""
    prefix = prefix.rstrip(chr(sys.maxunicode))
    return prefix and prefix[:-1] + chr(ord(prefix[-1]) + 1)

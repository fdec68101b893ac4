"""The paths of rules in a tree of segments, so that the cost of a match follows the path, not the number of rules. Pure.

`*` is a wildcard only at the end, and matches any rest; `+` as a whole segment matches one segment. Elsewhere both are
ordinary characters. Of several matching rules, the most specific one has precedence:

    exact path  >  pattern with a later first wildcard  >  one that does not end in `*`  >  one with fewer `+`
                >  the longer  >  the last in alphabetical order

A node is filled when a path first reaches it, so a token's first request does not pay for all of its rules.

The tree is built over one sorted list of all paths. The rules below a folder are neighbours in that list, so an unfilled node
is only a `Span` of it. A rule is represented by its path. An *open* rule ends in `*`, and its *stem* is its last segment
without the `*`: "app" in `kv/app*`.

Some routes accept several spellings of a name, such as "Ann" and "ann", and a rule may use any of them. A *fold* turns a
segment into its *normal* spelling (`targets.py`).

Source: Vault's page "Policies"; precedence measured on a real server, and compared with it by `tests/compat/policies.py`.
"""

import sys
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from msgspec import Struct

from conclave.core.policy.targets import Fold

type Precedence = tuple[int, bool, int, int, str]


def is_pattern(path: str) -> bool:
    """Whether a rule's path has a wildcard."""
    return path.endswith("*") or has_segment_wildcard(path)


def has_segment_wildcard(path: str) -> bool:
    """Whether a rule's path has a segment `+`."""
    return "+" in path and "+" in path.split("/")


def precedence(path: str) -> Precedence:
    """Return the sort key of a rule's path; the greatest has precedence.

    Its parts follow the order in the module's docstring. An exact path has its "first wildcard" at `sys.maxsize`.
    In a pattern with `+` as a segment, the first `+` counts as the first wildcard even if it is an ordinary character.
    """
    segments = path.split("/").count("+") if "+" in path else 0
    is_open = path.endswith("*")
    if segments:
        first = path.index("+")
    elif is_open:
        first = len(path) - 1
    else:
        first = sys.maxsize
    return first, not is_open, -segments, len(path), path


def rule_below(rule_path: str, folder: str) -> str | None:
    """Return the part of a rule's path that applies within a folder; None if the rule covers nothing there.

    >>> rule_below("secret/+/shop/*", "secret/data/"), rule_below("sec*", "secret/data/")
    ('shop/*', '*')
    """
    for segment in folder.split("/")[:-1]:
        head, slash, rule_path = rule_path.partition("/")
        if not slash:
            return "*" if head.endswith("*") and segment.startswith(head[:-1]) else None
        if head not in ("+", segment):
            return None
    return rule_path


class Span(Struct, frozen=True, gc=False):
    """The sorted paths from `start` to before `end`, whose first `offset` characters are the same folder."""

    start: int
    end: int
    offset: int

    def split(self, paths: Sequence[str]) -> Iterator[tuple[str, int, Span | None]]:
        """Group the paths by their next segment. Yield that segment, the index of its first path, and for a folder its span.

        A path that ends with a segment precedes the folder of the same name. For example, the paths "a", "a/b", "a/c" and
        "b*" yield `("a", 0, None)`, `("a", 1, Span(1, 3, 2))` and `("b*", 3, None)`.
        """
        start = self.start
        end = self.end
        offset = self.offset
        while start < end:
            path = paths[start]
            stop = start + 1
            slash = path.find("/", offset)
            if slash < 0:
                yield path[offset:], start, None
            else:
                # Find the end of the folder. No search is needed if it has all remaining paths, or only this one.
                if paths[end - 1].startswith(path[offset : slash + 1], offset):
                    stop = end
                elif paths[stop].startswith(path[offset : slash + 1], offset):
                    stop = bisect_left(paths, path[:slash] + "0", stop, end)  # "0" is the character after "/"
                yield path[offset:slash], start, Span(start, stop, slash + 1)
            start = stop


class _Node:
    """The rules that go on after the same segments. Most nodes need few of their tables, so those start as None.

    Attributes:
        names: the nodes after each literal segment.
        wildcard: the node after `+`.
        stems: the open rules that end here, by the length of their stem, and then by the stem. So a segment needs one lookup
            for each length, however many rules there are.
        rule: the rule that ends here.
        span: the rules that go on below it.
        is_filled: whether `names`, `wildcard` and `stems` have those rules yet.
        grants: whether a rule at or below it grants something; None until that is asked.
        folded: for a normalisation, `names` and `stems` by their normal spellings.
    """

    __slots__ = ("folded", "grants", "is_filled", "names", "rule", "span", "stems", "wildcard")

    def __init__(self) -> None:
        self.names: dict[str, _Node] | None = None
        self.wildcard: _Node | None = None
        self.stems: dict[int, dict[str, str]] | None = None
        self.rule: str | None = None
        self.span: Span | None = None
        self.is_filled = False
        self.grants: bool | None = None
        self.folded: dict[Fold, _Folded] | None = None

    def fill(self, paths: Sequence[str]) -> None:
        """Create the branches from the rules in `span`. The nodes below stay unfilled."""
        names: dict[str, _Node] = {}
        stems: dict[int, dict[str, str]] = {}
        for segment, index, span in self.span.split(paths) if self.span else ():
            if span is None and segment.endswith("*"):
                stems.setdefault(len(segment) - 1, {})[segment[:-1]] = paths[index]
                continue
            node = names[segment] = names.get(segment) or _Node()
            if span is None:
                node.rule = paths[index]
            node.span = span
        self.wildcard = names.pop("+", None)
        self.names = names or None
        self.stems = stems or None
        self.is_filled = True

    def open_rules(self, segment: str) -> list[str]:
        """Return the rules that end in `*` here, and cover a segment."""
        return [rule for length, rules in (self.stems or {}).items() if (rule := rules.get(segment[:length]))]

    def in_spelling(self, fold: Fold) -> _Folded:
        """Return the branches by their normal spellings under a fold; they are built at the first call."""
        self.folded = self.folded or {}
        return self.folded.get(fold) or self.folded.setdefault(fold, _Folded(self, fold))


class _Folded:
    """The branches of a node by their normal spellings. Several branches can have the same one, so the values are lists.

    The end of a name can be normalised differently than its middle: a fold may trim it. A stem can be either the start of a
    longer name, or the whole name. So `stems` has its spelling as a start, and `whole_stems` its spelling as a whole name,
    if that differs.
    """

    __slots__ = ("names", "stems", "whole_stems")

    def __init__(self, node: _Node, fold: Fold) -> None:
        self.names: dict[str, list[_Node]] = {}
        self.stems: dict[int, dict[str, list[str]]] = {}
        self.whole_stems: dict[str, list[str]] = {}
        for name, below in (node.names or {}).items():
            self.names.setdefault(fold(name), []).append(below)
        for rules in (node.stems or {}).values():
            for stem, rule in rules.items():
                # The "x" stands for the rest of a name, so that the stem is not trimmed as the end of a name would be.
                start = fold(stem + "x")[:-1]
                self.stems.setdefault(len(start), {}).setdefault(start, []).append(rule)
                if (whole := fold(stem)) != start:
                    self.whole_stems.setdefault(whole, []).append(rule)

    def open_rules(self, segment: str) -> Iterator[tuple[str, str]]:
        """Yield a pair of the normal stem and the rule, for each open rule that covers a normal segment."""
        for length, rules in self.stems.items():
            yield from ((segment[:length], rule) for rule in rules.get(segment[:length], ()))
        yield from ((segment, rule) for rule in self.whole_stems.get(segment, ()))


class RuleIndex:
    """Finds the rules that cover a path.

    Args:
        paths: those of the rules.
        is_granting: tells whether the rule with a path grants something, for `reaches`.
    """

    __slots__ = ("_is_granting", "_paths", "_root")

    def __init__(self, paths: Iterable[str], is_granting: Callable[[str], bool] = bool) -> None:
        self._paths = sorted(paths)
        self._root = _Node()
        self._is_granting = is_granting
        self._root.span = Span(0, len(self._paths), 0)

    def matches(self, path: str) -> list[str]:
        """Return the rules that cover a path, unordered."""
        found: list[str] = []
        nodes = [self._root]
        for segment in path.split("/"):
            below = []
            for node in nodes:
                if not node.is_filled:
                    node.fill(self._paths)
                if node.stems:  # `open_rules`, without its two calls in every request
                    for length, rules in node.stems.items():
                        if (stem := segment[:length]) in rules:
                            found.append(rules[stem])
                if node.names and segment in node.names:
                    below.append(node.names[segment])
                if node.wildcard:
                    below.append(node.wildcard)
            if not below:
                return found
            nodes = below
        return found + [node.rule for node in nodes if node.rule is not None]

    def spelled_matches(self, path: str, folds: Mapping[int, Fold]) -> dict[str, list[str]]:
        """Return the rules that cover a normal path in any spelling, by their own normal spellings.

        `folds` has the fold of each segment with several spellings, by the segment's index. For example, if segment 1 ignores
        case, "users/ann" may give `{"users/ann": ["users/Ann", "users/ann"], "users/a*": ["users/A*"]}`.
        """
        found: dict[str, list[str]] = {}
        # Each node is paired with its *way*: the normal spelling of the segments that lead to it, such as "users/".
        nodes = [("", self._root)]
        for index, segment in enumerate(path.split("/")):
            below = []
            for way, node in nodes:
                if not node.is_filled:
                    node.fill(self._paths)
                folded = node.in_spelling(folds[index]) if index in folds else None
                if folded is None:
                    stems = [(rule[rule.rfind("/") + 1 : -1], rule) for rule in node.open_rules(segment)]
                    named = [node.names[segment]] if node.names and segment in node.names else []
                else:
                    stems = list(folded.open_rules(segment))
                    named = folded.names.get(segment, [])
                for stem, rule in stems:
                    found.setdefault(f"{way}{stem}*", []).append(rule)
                below += [(f"{way}{segment}/", each) for each in named]
                below += [(f"{way}+/", node.wildcard)] if node.wildcard else []
            if not below:
                return found
            nodes = below
        for way, node in nodes:
            if node.rule is not None:
                found.setdefault(way[:-1], []).append(node.rule)
        return found

    def reaches(self, folder: str) -> bool:
        """Whether a granting rule covers a folder ("secret/") or a path below it."""
        nodes = [self._root]
        for segment in folder.rstrip("/").split("/"):
            for node in nodes:
                if not node.is_filled:
                    node.fill(self._paths)
            if any(self._is_granting(rule) for node in nodes for rule in node.open_rules(segment)):
                return True
            below = (each for node in nodes for each in (node.names and node.names.get(segment), node.wildcard))
            nodes = [each for each in below if each and self._grants(each)]
        return bool(nodes)

    def _grants(self, node: _Node) -> bool:
        """Whether a rule at or below a node grants something. The node keeps the result."""
        if node.grants is None:
            below = range(node.span.start, node.span.end) if node.span else ()
            is_granted = node.rule is not None and self._is_granting(node.rule)
            node.grants = is_granted or any(self._is_granting(self._paths[index]) for index in below)
        return node.grants

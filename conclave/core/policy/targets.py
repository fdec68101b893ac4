"""The *target* of a request: its path as the rules of policies see it, and the other paths to the same object. Pure.

A `deny` must hold however a client reaches an object, and there are two kinds of alternatives:

* Other *spellings*. If a route ignores case, `role/Prod` and `role/prod` are one role. The target has the *normal* spelling,
  and a `Fold` for each such segment, with which `covering.py` normalises the paths of rules in the same way.
* Other *routes*. `identity/group/name/leads` and `identity/group/id/ID` are one group. `other_routes.py` decides which rules
  at the other route count, and asks the methods of `Target` how exactly a rule names the object.

A *segment* is a part of a path between slashes; its index counts from 0. A *placeholder* is a variable in a route's pattern,
such as `{name}`, and its value is a *name*. A rule *covers* a target if its path matches. `core/context/targets.py` builds
targets.
"""

from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto
from typing import Any, Final

from msgspec import Struct, structs

from conclave.sdk.engine import Operation


class Slash(Enum):
    """What a slash at the end of a path means."""

    MATTERS = auto()  # "a" and "a/" are different paths.
    OMITTED = auto()  # Both mean the same, and the client sent "a".
    TRIMMED = auto()  # Both mean the same, and the client sent "a/".


class Fold(Struct, frozen=True):
    """The normalisation of one segment of a name; a name with slashes has several.

    `normalize` takes a whole name. `is_first` and `is_last` tell the place of the segment within that name.
    """

    normalize: Callable[[str], str]
    is_first: bool = True
    is_last: bool = True

    def __call__(self, segment: str) -> str:
        """Return the normal spelling of the segment."""
        # `normalize` may trim the two ends of a whole name, but must not trim a segment where others adjoin it. So an "x"
        # stands in for those: the middle segment " B " is normalised as "x/ B /x", and both stand-ins are cut off again.
        before = "" if self.is_first else "x/"
        after = "" if self.is_last else "/x"
        name = self.normalize(before + segment + after)
        return name[len(before) : len(name) - len(after)]


GUESSED: Final = Fold(lambda name: "".join(each if each.isalnum() else "-" for each in name.strip().casefold()))
"""Stands in for the unknown normalisation of a plugin that this node has not loaded. It ignores differences of case, and
treats all characters other than letters and digits as one."""


class Target(Struct, frozen=True):
    """A normal path, with what a rule needs to cover it under another spelling or at another route.

    Attributes:
        folds: by the index of each segment that has other spellings. A rule may use any of them.
        names: by the index of each segment of a placeholder, the placeholder's whole value.
        starts: the index of the first segment of each placeholder.
        needs_sudo: whether this route needs sudo.
        literals: the indexes of segments that single out this route from a wider one: "auth" in `sys/mounts/auth/NAME`,
            which the handler of all mounts serves.
        others: returns the targets of the same request at the engine's other routes.
        other_starts: prefixes of the paths of `others`, in every spelling; empty if they are unknown. If no rule could deny
            a path with such a prefix, `others` need not be called.
        listing: LIST or SCAN, if the path ends in a slash.
        operation: what the request counts as at this route, as for an included write; None: its own.

    Only the targets that `others` returns have the remaining attributes. One of those targets may be an *included write*,
    which the request causes at another route: kv's `rotate/a` writes `data/a`.

        fields: those of an included write.
        needs_grant: whether a rule must grant the included write. Otherwise, rules there can only restrict the request.
        is_use: whether a write here only uses its object, as signing uses a key.
        is_singleton: whether the path itself names an object that can be read, such as `ssh/config/ca`.
        twin: another operation that is the same request here: a read and an update can fetch the same credentials.
    """

    # For the path `identity/group/name/leads` at the route `group/name/{name}`, `names` is {3: "leads"}, and `starts` is
    # {"name": 3}. A name with a slash has several segments: "a/b" in that place would give `names` {3: "a/b", 4: "a/b"}.

    path: str
    folds: Mapping[int, Fold] = {}
    slash: Slash = Slash.MATTERS
    names: Mapping[int, str] = {}
    starts: Mapping[str, int] = {}
    needs_sudo: bool = False
    literals: tuple[int, ...] = ()
    others: Callable[[], Iterable[Target]] | None = None
    operation: Operation | None = None
    fields: Mapping[str, Any] | None = None
    needs_grant: bool = False
    is_use: bool = False
    is_singleton: bool = False
    listing: Operation = Operation.LIST
    twin: Operation | None = None
    other_starts: tuple[str, ...] = ()

    def below(self, prefix: str) -> Target:
        """Return the target as seen from a namespace above; `prefix` ("app/") is the path between both."""
        if not prefix:
            return self
        depth = prefix.count("/")
        others = self.others
        return structs.replace(
            self,
            path=prefix + self.path,
            folds={index + depth: fold for index, fold in self.folds.items()},
            names={index + depth: name for index, name in self.names.items()},
            starts={name: index + depth for name, index in self.starts.items()},
            literals=tuple(index + depth for index in self.literals),
            others=None if others is None else lambda: [each.below(prefix) for each in others()],
            other_starts=tuple(prefix + each for each in self.other_starts),
        )

    def of(self, operation: Operation) -> Target:
        """Return the target of an operation; that of a listing ends in a slash."""
        if not operation.is_listing:
            return self
        return structs.replace(self, path=self.path.removesuffix("/") + "/", listing=operation)

    def is_meant_by(self, rule_path: str) -> bool:
        """Whether a covering rule is about this route, and not about the wider one: it spells out the `literals`.

        For `sys/mounts/auth/approle`, the rule `sys/mounts/auth/*` does, and `sys/mounts/*` does not.
        """
        segments = rule_path.split("/")
        return all(index < len(segments) and segments[index] not in ("+", "*") for index in self.literals)

    def is_named_by(self, rule_path: str) -> bool:
        """Whether a covering rule spells out a whole name of the object, even if `*` follows."""
        if self.is_singleton:
            return not rule_path.endswith(("*", "+"))
        return any(count >= len(name) for name, count in self.spelled_by(rule_path).items())

    def reached_by(self, rule_path: str) -> set[str]:
        """Return the placeholders for which a covering rule has a segment, so that it covers no route without them.

        For `identity/group/name/{name}`, the rule `identity/group/name/*` reaches "name", and `identity/*` reaches none.
        """
        return {name for name, index in self.starts.items() if index <= rule_path.count("/")}

    def spelled_by(self, rule_path: str) -> dict[str, int]:
        """Return how many characters of each name a covering rule spells out, plus one for each complete segment.

        For the name "leads", a rule with `+` or `*` in its place gives 0, `le*` gives 2, `leads*` 5, and `leads` 6.
        """
        segments = rule_path.split("/")
        counts = dict.fromkeys(self.names.values(), 0)
        for index, name in self.names.items():
            if index == len(segments) - 1 and rule_path.endswith("*"):
                counts[name] += len(segments[index]) - 1  # without the `*`
            elif index < len(segments) and segments[index] != "+":
                counts[name] += len(segments[index]) + 1
        return counts


def as_target(path: str | Target) -> Target:
    """Return a target; a plain path has no other spellings or routes."""
    return path if isinstance(path, Target) else Target(path)

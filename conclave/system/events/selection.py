"""The events that a subscriber or a webhook asks for: by type, path, namespace and expression. Pure.

In all patterns, `*` matches any characters. In a path, a segment `+` before the first `*` matches one segment.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from conclave.core.events.emitting import Event
from conclave.formats.globs import matches_glob
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.system.events.filters import parse_filter

PATTERNS_MAX: Final = 256
"""Limit of the patterns for types, for paths and for namespaces, each counted on their own."""
PATTERN_CHARACTERS_MAX: Final = 1024


class Selection:
    """Checked patterns. An event is selected if it matches a type, a path and a namespace, and satisfies the expression.

    Args:
        types: at least one.
        paths: within the event's namespace; none selects all.
        namespaces: those below the subscriber's, relative to it. Its own is always selected.
        expression: see `filters.py`.

    Raises:
        InvalidRequest: a pattern or the expression is invalid, or there are too many.
    """

    __slots__ = ("_exact_paths", "_filter", "_wild_paths", "namespaces", "paths", "types")

    def __init__(
        self, types: Sequence[str], paths: Sequence[str] = (), namespaces: Sequence[str] = (), expression: str = ""
    ) -> None:
        self.types = _checked("event type", map(clean_value, types))
        self.paths = _checked("path", (clean_value(each).lstrip("/") for each in paths))
        self.namespaces = _checked("namespace", filter(None, (clean_value(each).strip("/") for each in namespaces)))
        if not self.types:
            raise InvalidRequest("did not specify eventType to subscribe to")
        if any(each.endswith("/") for each in self.types):
            raise InvalidRequest('no event type ends in "/"; "kv-v2/*" selects all types of an engine')
        if any(map(_has_plus_after_star, self.paths)):
            raise InvalidRequest('in a path pattern, "+" cannot follow "*"')
        self._wild_paths = [each for each in self.paths if "*" in each or "+" in each]
        self._exact_paths = frozenset(self.paths)
        self._filter = parse_filter(expression) if expression.strip() else None

    def matches(self, event: Event, namespace_below: str = "", own_namespace: str = "") -> bool:
        """Whether an event is selected.

        Args:
            namespace_below: the path of its namespace, relative to the subscriber's: "team/app/".
            own_namespace: the path of the subscriber's, for expressions.
        """
        if not (
            self.has_namespace(namespace_below) and has_type(self.types, event.type) and self._has_path(event.path)
        ):
            return False
        return self._filter is None or self._filter(
            {
                "data_path": event.path,
                "event_type": event.type,
                "namespace": own_namespace + namespace_below,
                "operation": event.full_metadata()["operation"],
                "source_plugin_mount": event.mount_path,
            }
        )

    def has_namespace(self, namespace_below: str) -> bool:
        """Whether a namespace is selected, by its path below the subscriber's. The empty path is the subscriber's own."""
        return not namespace_below or any(matches_glob(each, namespace_below.rstrip("/")) for each in self.namespaces)

    def _has_path(self, path: str) -> bool:
        if not self.paths or path in self._exact_paths:
            return True
        return any(_matches_path(each, path) for each in self._wild_paths)


def has_type(patterns: Iterable[str], event_type: str) -> bool:
    return any(matches_glob(each, event_type) for each in patterns)


def _has_plus_after_star(pattern: str) -> bool:
    """Whether a whole segment `+` follows the segment with the first `*`."""
    _, _, after_star = pattern.partition("*")
    later_segments = after_star.split("/")[1:]
    return "+" in later_segments


def _matches_path(pattern: str, path: str) -> bool:
    # `matches_glob` knows only `*`. So while a `+` is left, this loop takes one segment from the front of both texts, and
    # compares the two. For "kv/+/app*" and "kv/data/app/db", it takes two segments, which leaves "app*" and "app/db".
    while "+" in pattern:
        wanted, slash, pattern_rest = pattern.partition("/")
        if "*" in wanted:
            break
        segment, path_slash, path = path.partition("/")
        only_one_goes_on = slash != path_slash
        if wanted not in ("+", segment) or only_one_goes_on:
            return False
        pattern = pattern_rest
    return matches_glob(pattern, path)


def _checked(kind: str, patterns: Iterable[str]) -> tuple[str, ...]:
    found = tuple(dict.fromkeys(patterns))
    if len(found) > PATTERNS_MAX:
        raise InvalidRequest(f"there are more than {PATTERNS_MAX} {kind} patterns")
    if not all(0 < len(each) <= PATTERN_CHARACTERS_MAX for each in found):
        raise InvalidRequest(f"each {kind} pattern has 1 to {PATTERN_CHARACTERS_MAX} characters")
    return found

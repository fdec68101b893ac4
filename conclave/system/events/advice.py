"""Explains why a subscription would stay silent. Pure.

A subscription selects events by patterns of types and of paths. It stays silent if a type is misspelt, or if no *rule* of the
token's policies permits the selected events. These are warnings and not errors, because a later change of the policies
applies to the open stream. They depend only on the request and on the token's own rules. In doubt, there is no warning.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from difflib import get_close_matches
from typing import Final

from conclave.formats.globs import matches_glob
from conclave.system.events.access import RULES_MAX, Access
from conclave.system.events.catalog import EVENT_TYPES
from conclave.system.events.selection import Selection

EXAMINED_MAX: Final = 4
"""Only the first patterns of each kind are examined, because each is compared with all types and rules."""
_COMPARED_CHARACTERS_MAX: Final = 64
"""The search for a similar type takes quadratic time."""
_SIMILARITY_MIN: Final = 0.8
_WILDCARD: Final = re.compile(r"[*+]")
_NEEDED: Final = 'a policy needs the capability "subscribe" on their paths, and their types in subscribe_event_types'


def warnings_for(selection: Selection, access: Access, namespace: str, *, has_plugins: bool) -> list[str]:
    """Return the warnings for a subscription in the namespace with this path. Plugins can have any event types."""
    warnings = []
    for pattern in selection.types[:EXAMINED_MAX]:
        if _matches_built_in_type(pattern):
            continue
        unknown = f'no built-in event type matches "{pattern}"'
        if suggestion := _similar_pattern(pattern):
            warnings.append(f'{unknown}; did you mean "{suggestion}"?')
        elif not has_plugins:
            warnings.append(f'{unknown}; types look like "kv-v2/data-write", and "*" selects all')
    warnings += [f"this token receives no {what}: {_NEEDED}" for what in _withheld(selection, access, namespace)]
    return warnings


def _matches_built_in_type(pattern: str) -> bool:
    return any(matches_glob(pattern, event_type) for event_type in EVENT_TYPES)


def _similar_pattern(pattern: str) -> str | None:
    """Return the pattern of built-in types that the client has probably meant."""
    for widened in (f"{pattern}*", f"*{pattern}"):
        if _matches_built_in_type(widened):
            return widened
    choices = {f"{each.partition('/')[0]}/*" for each in EVENT_TYPES} if "*" in pattern else EVENT_TYPES
    similar = get_close_matches(pattern[:_COMPARED_CHARACTERS_MAX].lower(), choices, n=1, cutoff=_SIMILARITY_MIN)
    return similar[0] if similar else None


def _withheld(selection: Selection, access: Access, namespace: str) -> Iterator[str]:
    """Describe the selected events that no rule permits."""
    acl = access.acl
    # `subscribed_paths` has the path of each rule that permits events.
    if acl.is_root or len(acl.subscribed_paths) > RULES_MAX:
        return
    # The rules' paths start in the token's namespace, and the selected paths in the subscription's. For a token of "team/"
    # that subscribes in "team/app/", `between` is "app/".
    between = namespace.removeprefix(access.home)
    rules = [each for each in acl.subscribed_paths if _paths_may_meet(each, f"{between}*")]
    if not rules:
        yield "events"
        return
    if selection.paths and not selection.namespaces:  # With further namespaces, a path could start in any of them.
        yield from _withheld_paths(selection.paths, between, rules)
        if len(selection.paths) <= EXAMINED_MAX:  # Only the rules for the selected paths can permit a type.
            rules = [each for each in rules if any(_paths_may_meet(each, between + path) for path in selection.paths)]
    yield from _withheld_types(selection.types, [acl.all_rules.by_path[each].event_types for each in rules])


def _withheld_paths(paths: Sequence[str], between: str, rules: Sequence[str]) -> Iterator[str]:
    """`between` leads from the token's namespace, in which the rules are written, to that of the paths."""
    for path in paths[:EXAMINED_MAX]:
        if not any(_paths_may_meet(each, between + path) for each in rules):
            yield f'events of the path "{path}"'


def _withheld_types(patterns: Sequence[str], permitted: Sequence[Collection[str]]) -> Iterator[str]:
    """Describe the selected types that no rule permits. `permitted` has the `subscribe_event_types` of each rule."""
    permitted_count = sum(map(len, permitted))
    # Without any, no rule matches the selected paths, and `_withheld_paths` has said so.
    if permitted_count == 0 or permitted_count > RULES_MAX:
        return
    for pattern in patterns[:EXAMINED_MAX]:
        if not any(_globs_meet(pattern, each) for types in permitted for each in types):
            yield f'events of the type "{pattern}"'


def _paths_may_meet(one: str, other: str) -> bool:
    """Whether some path may match both patterns. They are compared only up to their first wildcards."""
    return _globs_meet(_cut_at_wildcard(one), _cut_at_wildcard(other))


def _cut_at_wildcard(pattern: str) -> str:
    """Replace the first wildcard and all that follows by `*`: "a/+/b" becomes "a/*"."""
    wildcard = _WILDCARD.search(pattern)
    return pattern[: wildcard.start()] + "*" if wildcard else pattern


def _globs_meet(one: str, other: str) -> bool:
    """Whether some string matches both patterns."""
    if "*" not in one or "*" not in other:
        return matches_glob(one, other) or matches_glob(other, one)
    # Each has a `*`, which can take the other's middle. So only the texts before the first `*` and after the last must agree:
    # "kv*write" and "kv-v2/*" meet in "kv-v2/write".
    shorter_start, longer_start = sorted((each.partition("*")[0] for each in (one, other)), key=len)
    shorter_end, longer_end = sorted((each.rpartition("*")[2] for each in (one, other)), key=len)
    return longer_start.startswith(shorter_start) and longer_end.endswith(shorter_end)

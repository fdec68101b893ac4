"""Works out the rules of a grant from its level. Pure.

A *grant* gives somebody one *level* of access, such as `read` or `write`, to one object or folder. Each engine declares the
rules of its levels in a `Grantable` (`sdk/engine/levels.py`), with a placeholder for the object's name. If the level `read`
is `{"data/{path}": "read"}`, a grant on the folder `shop/` gets the capabilities `{"data/shop/*": ["read", "subscribe"]}`.

A grant can also demand an *approval*: the *controlled* operations then run only after somebody else has approved them.
"""

from collections import defaultdict
from typing import Final

from conclave.core.grants.records import Terms
from conclave.core.policy.control_groups import SUBSCRIBE
from conclave.sdk.engine import PLACEHOLDER
from conclave.sdk.engine.levels import Grantable

LISTINGS: Final = frozenset({"list", "scan"})


def terms_of(kind: Grantable, name: str, level: str, *, has_approval: bool) -> Terms:
    """Return what a level means for the object or folder with a name.

    An approval controls all that the highest level permits, so that no other grant or policy gets around it. It leaves out
    what shows no secret: listings, events and descriptions.
    """
    capabilities = _capabilities(kind, name, level)
    # For secrets, the first declared rule is the one for their data. Roles and keys have no folders, and no such rule.
    data_rule = next(iter(capabilities)) if kind.has_folders else ""
    if not has_approval:
        return Terms(capabilities, controlled={}, data_rule=data_rule)
    descriptions = [_rule_path(kind, each, name) for each in kind.descriptions]
    highest_level = list(kind.levels)[-1]
    controlled = {}
    for path, names in _capabilities(kind, name, highest_level).items():
        free = {*LISTINGS, SUBSCRIBE}
        if path in descriptions:
            free.add("read")
        if guarded := [each for each in names if each not in free]:
            controlled[path] = guarded
    return Terms(capabilities, controlled, data_rule)


def _capabilities(kind: Grantable, name: str, level: str) -> dict[str, list[str]]:
    """A level includes those before it. Whoever may read something may also follow its events."""
    levels = list(kind.levels)
    found: defaultdict[str, set[str]] = defaultdict(set)
    for included in levels[: levels.index(level) + 1]:
        for pattern, words in kind.levels[included].items():
            names = set(words.split())
            if not is_folder(kind, name):
                names -= LISTINGS
            if "read" in names:
                names.add(SUBSCRIBE)
            if names:
                found[_rule_path(kind, pattern, name)] |= names
    return {path: sorted(names) for path, names in found.items()}


def is_folder(kind: Grantable, name: str) -> bool:
    """Tell whether a name means all objects below it. An empty one is the whole mount."""
    return kind.has_folders and (not name or name.endswith("/"))


def _rule_path(kind: Grantable, pattern: str, name: str) -> str:
    return PLACEHOLDER.sub(lambda _: f"{name}*" if is_folder(kind, name) else name, pattern)

"""From a path as people spell it to the rules of a level, by the engine's declaration."""

import re
from collections import defaultdict
from typing import Final

from msgspec import Struct

from conclave.core.audit.search.spellings import path_of
from conclave.core.context.targets import located
from conclave.core.policy.rules import Rule
from conclave.sdk.engine import PLACEHOLDER, compile_pattern
from conclave.sdk.engine.levels import Grantable
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.changes import CHARACTERS_MAX, SEGMENTS_MAX
from conclave.system.access.objects.routes import object_of
from conclave.system.access.reader import Reader

LISTINGS: Final = frozenset({"list", "scan"})
_WILDCARD: Final = re.compile(r"(^|/)(\+|\.\.?)(/|$)|\*/?$|\+\*|\{\{|\}\}")


class Object(Struct, frozen=True):
    """A secret, a folder, a role or a key."""

    path: str
    start: str  # of its mount, from the request's namespace
    name: str
    kind: Grantable

    @property
    def is_folder(self) -> bool:
        return self.path.endswith("/")

    @property
    def all_rules(self) -> list[Rule]:
        """Those of the highest level."""
        return self.rules(list(self.kind.levels)[-1])

    def rule_path(self, pattern: str) -> str:
        return self.start + PLACEHOLDER.sub(lambda _: self.name + "*" * self.is_folder, pattern)

    def rules(self, level: str) -> list[Rule]:
        """Return the rules of a level. Whoever may read something may also follow its events."""
        levels = list(self.kind.levels)
        if level not in levels:
            raise InvalidRequest(f"the level for {self.path!r} must be {' or '.join(levels)}")
        granted: defaultdict[str, set[str]] = defaultdict(set)
        for included in levels[: levels.index(level) + 1]:
            for pattern, words in self.kind.levels[included].items():
                if names := set(words.split()) - (set() if self.is_folder else LISTINGS):
                    granted[self.rule_path(pattern)] |= names | ({"subscribe"} if "read" in names else set())
        return [
            Rule(path, frozenset(names), event_types=frozenset("*" if "subscribe" in names else ""))
            for path, names in granted.items()
        ]


def checked_path(typed: str) -> str:
    """Return a path that a rule takes as text."""
    if not (path := path_of(typed)):
        raise InvalidRequest("missing path")
    if len(path) > CHARACTERS_MAX // 2 or path.count("/") >= SEGMENTS_MAX - 2:
        raise InvalidRequest(f"the path has at most {CHARACTERS_MAX // 2} characters and {SEGMENTS_MAX - 2} segments")
    if not path.isprintable():
        raise InvalidRequest(f"the path {path!r} has an invisible character")
    if _WILDCARD.search(path):
        raise InvalidRequest(f"{path!r} has a wildcard, a template or dots; name one secret, or a folder with a last /")
    return path


async def object_at(reader: Reader, path: str) -> Object:
    """Return the object at a checked path, whether or not it exists."""
    view, location = located(reader.view, path)
    await view.load_engines([location.mount] if location.mount else [])
    if (mount := location.mount) is None or (engine := view.engine_of(mount)) is None:
        raise InvalidRequest((await object_of(reader, path, "read")).doubt)
    start, relative = view.namespace.path.removeprefix(reader.view.namespace.path) + mount.path, location.relative_path
    if not path.startswith(start):
        raise InvalidRequest(f"{path!r} is a mount; for all that is in it, write {start}")
    for kind in engine.grantable:
        if kind.has_folders:
            return Object(path, start, relative, kind)
        if (found := compile_pattern(kind.pattern).fullmatch(relative)) and not path.endswith("/"):
            return Object(path, start, found[1], kind)
    forms = " or ".join(start + PLACEHOLDER.sub("NAME", each.pattern) for each in engine.grantable)
    raise InvalidRequest(f"{path!r} has no levels; {f'name {forms}, or ' if forms else ''}write a policy")


def routes_like(reader: Reader, path: str) -> list[str]:
    """Return a rule's path and its other routes, such as "pki/issuer/+/issue/web" for "pki/issue/web"."""
    view, location = located(reader.view, path)
    engine = view.engine_of(location.mount) if location.mount else None
    if (
        not engine
        or not (found := engine.same_routes_of(location.relative_path))
        or found[2] not in engine.using_routes
    ):
        return [path]
    start, (_, values, group) = path.removesuffix(location.relative_path), found
    return [start + PLACEHOLDER.sub(lambda name: values.get(name[1], "+"), each) for each in group]


async def doubt_about(reader: Reader, found: Object) -> str:
    """Return a sentence if a secret or a folder does not exist yet; raise `InvalidRequest` if the path is a mistake."""
    if not found.kind.has_folders:
        if (seen := await object_of(reader, found.path, "read")).exists is False:
            raise InvalidRequest(seen.doubt)
        return ""
    api_path = found.rule_path(next(iter(next(iter(found.kind.levels.values()))))).removesuffix("*")
    below = await object_of(reader, api_path.removesuffix("/") + "/") if found.name else None
    if below is None or (seen := below if found.is_folder else await object_of(reader, api_path)).exists:
        return ""
    if below.exists:
        raise InvalidRequest(f"{found.path!r} is a folder; for the secrets in it, write {found.path}/")
    if api_path != found.path and found.name.startswith(("data/", "metadata/")):
        raise InvalidRequest(f"write the path as for `kv get`: {found.start}{found.name.partition('/')[2]}")
    return seen.doubt.replace(api_path.removesuffix(found.name), found.start)

"""Finds the object of a grant from the path that a person has typed, and notices mistakes in that path.

A *grant* gives somebody one *level* of access, such as `read` or `use`, to one *object*, without a written policy. Each
engine declares its kinds of objects, and the policy rules that each level stands for (`sdk/engine/levels.py`).

People type a path as for `kv get`, which need not be a path of the API. For example, a grant on `secret/app/db` in version 2
of kv has a rule for `secret/data/app/db`.
"""

import re
from typing import Final

from msgspec import Struct

from conclave.audit_logs.search.spellings import path_of
from conclave.core.context.targets import located
from conclave.core.grants.levels import terms_of
from conclave.core.grants.records import Terms
from conclave.core.grants.store import Place
from conclave.sdk.engine import PLACEHOLDER, compile_pattern
from conclave.sdk.engine.levels import Grantable
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.changes import CHARACTERS_MAX, SEGMENTS_MAX
from conclave.system.access.objects.routes import object_of
from conclave.system.access.reader import Reader

_WILDCARD: Final = re.compile(r"(^|/)(\+|\.\.?)(/|$)|\*/?$|\+\*|\{\{|\}\}")
"""The parts of a path that a rule does not take as text: a wildcard, a template, or a segment of dots."""


class Object(Struct, frozen=True):
    """A secret, a folder, a role or a key."""

    path: str  # as it was typed, with its mount: "secret/app/db", "database/roles/web"
    place: Place  # its mount
    name: str  # what fills the placeholder of `kind.pattern`: "app/db", "web"; empty for a whole kv mount
    kind: Grantable

    @property
    def is_folder(self) -> bool:
        return self.path.endswith("/")

    def terms(self, level: str, *, has_approval: bool = False) -> Terms:
        """Return the policy rules that a level stands for at this object; raise `InvalidRequest` for an unknown level."""
        if level not in self.kind.levels:
            raise InvalidRequest(f"the level for {self.path!r} must be {' or '.join(self.kind.levels)}")
        return terms_of(self.kind, self.name, level, has_approval=has_approval)


def checked_path(typed: str) -> str:
    """Return a typed path in its normal form. Raise `InvalidRequest` unless a policy rule would match it literally."""
    if not (path := path_of(typed)):
        raise InvalidRequest("missing path")
    # `changes.py` compares rules only up to its limits, and a rule's path can be longer than the object's, as with `data/`.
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
    mount = location.mount
    engine = None if mount is None else view.engine_of(mount)
    if mount is None or engine is None:
        unmounted = await object_of(reader, path, "read")
        raise InvalidRequest(unmounted.doubt)  # This sentence says what is wrong, and may suggest a similar mount.
    # The path may lead into a namespace below the reader's. `start` is its part up to the end of the mount: "team/secret/".
    start = view.namespace.path.removeprefix(reader.view.namespace.path) + mount.path
    relative = location.relative_path
    if not path.startswith(start):  # It names the mount without the last slash.
        raise InvalidRequest(f"{path!r} is a mount; for all that is in it, write {start}")
    place = Place(view, mount, start)
    for kind in engine.grantable:
        if kind.has_folders:  # As in kv, every path in the mount is a secret or a folder.
            return Object(path, place, name=relative, kind=kind)
        found = compile_pattern(kind.pattern).fullmatch(relative)
        if found and not path.endswith("/"):
            return Object(path, place, name=found[1], kind=kind)  # The pattern has exactly one placeholder.
    forms = " or ".join(start + PLACEHOLDER.sub("NAME", each.pattern) for each in engine.grantable)
    advice = f"name {forms}, or write a policy" if forms else "write a policy"
    raise InvalidRequest(f"{path!r} has no levels; {advice}")


async def doubt_about(reader: Reader, found: Object) -> str:
    """Return a sentence if a secret or a folder does not exist yet; raise `InvalidRequest` if the path is a mistake."""
    # A role or a key must exist, but a secret or a folder may be granted before it is written.
    if not found.kind.has_folders:
        seen = await object_of(reader, found.path, "read")
        if seen.exists is False:  # None means that it is unknown, or that the client may not know.
            raise InvalidRequest(seen.doubt)
        return ""
    start = found.place.start
    # The rule for the data has the path of the API: "secret/data/app/db", or for a folder "secret/data/app/*".
    first_level = next(iter(found.kind.levels))
    api_path = start + found.terms(first_level).data_rule.removesuffix("*")
    is_whole_mount = not found.name
    if is_whole_mount:
        return ""
    # The path is also looked up as a folder, to notice a missing last slash. `exists` is None if that is unknown, or if the
    # client may not know. `doubt` is a sentence if the path may be a mistake, and else empty.
    as_folder = await object_of(reader, api_path.removesuffix("/") + "/")
    seen = as_folder if found.is_folder else await object_of(reader, api_path)
    if seen.exists:
        return ""
    if as_folder.exists:
        raise InvalidRequest(f"{found.path!r} is a folder; for the secrets in it, write {found.path}/")
    has_versions = api_path != found.path  # Only version 2 of kv has other paths in the API.
    if has_versions and found.name.startswith(("data/", "metadata/")):
        raise InvalidRequest(f"write the path as for `kv get`: {start}{found.name.partition('/')[2]}")
    # The sentence names paths of the API. They are changed to the typed form: "secret/data/" becomes "secret/".
    api_start = api_path.removesuffix(found.name)
    return seen.doubt.replace(api_start, start)

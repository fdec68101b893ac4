"""Finds out whether a path names an existing object, such as a secret or a role, and which path was meant if it does not.

A client who asks who has access to an object may have mistyped its path. This module can tell that for any engine, because
it uses the engine's own routes: first a read of the path, then a listing of its folder, and last the listings of the
engine's roles and keys. It uses only the reads and listings that the client may send, so the answer can be "unknown".
"""

import re
from collections.abc import Mapping
from functools import partial
from typing import Final

from conclave.client.spelling import CHARACTERS_MAX, nearest
from conclave.core.context.targets import match_of
from conclave.core.request.inner_reads import InnerRead
from conclave.core.routing.mounts import Mount
from conclave.sdk.engine import Engine, Operation
from conclave.sdk.errors import NotFound, RequestError
from conclave.system.access.reader import Reader

_NAME: Final = re.compile("name|role|path|ref|id|source")
"""The placeholders that name an object, unlike the algorithm in `sign/NAME/ALGORITHM`."""
_OF_USED_OBJECTS: Final = re.compile(r"[\w-]*(role|key)s?/?")
"""The listings with the names that routes such as `creds/NAME` and `encrypt/NAME` use."""


async def existence(
    reader: Reader, mount: Mount, engine: Engine, path: str, operation: Operation
) -> tuple[bool | None, str]:
    """Tell whether a path in a mount names an object, or with a last slash a folder; None if that is unknown.

    If it does not, the second value is the most similar path, or empty.
    """
    if (match := match_of(engine, path, operation)) is None:
        return None, ""
    name = _name_in(match.arguments)
    if not name:  # A route without a name, such as `config`, always counts as existing.
        return True, ""
    may_read = not path.endswith("/") and reader.permits(mount.path + path, Operation.READ)
    # The data is None if the read finds nothing or fails, and empty if it tells nothing. Even after None, the listings
    # follow: they give the similar name, and decide whether the object exists.
    data = InnerRead(reader.view, reader.ctx.runtime, mount, path).data() if may_read else {}
    if data:
        return True, ""
    if len(name) > CHARACTERS_MAX:  # The name is too long to compare it with others.
        return None, ""
    # The folder is the part of the path before the name. But kv-v2 lists the secrets of `data/` at `metadata/`.
    folder = "metadata/" if mount.engine_key == "kv-v2" else path.rpartition(name)[0]
    exists, near = await _find(reader, mount, folder, name)
    if exists is not None:
        return exists, _with_name(path, name, near)
    # The folder cannot be listed. In kv, only the read can then have shown that the secret is missing.
    if mount.engine_key in ("kv", "kv-v2"):
        if data is None:
            return False, ""
        return None, ""
    return await _existence_of_used(reader, mount, engine, path, name)


def _name_in(arguments: Mapping[str, str]) -> str:
    """Return the last argument of a route that names an object; empty if none does."""
    names = [value for key, value in arguments.items() if _NAME.search(key)]
    return names[-1] if names else ""


def _with_name(path: str, name: str, other: str) -> str:
    """Return a path with another name in place of its own; empty if there is no other name."""
    start, _, end = path.rpartition(name)
    return start + other + end if other else ""


async def _existence_of_used(
    reader: Reader, mount: Mount, engine: Engine, path: str, name: str
) -> tuple[bool | None, str]:
    """Do the same as `existence` for a route without a listing of its own, by the listings of the roles and keys.

    Static and dynamic roles have twin routes. If `app` is only a static role, `creds/app` means `static-creds/app`.
    """
    folders = {each.pattern for each in engine.declarations() if _OF_USED_OBJECTS.fullmatch(each.pattern)}
    is_static = False
    is_dynamic = False
    near = ""
    for folder in sorted(folders):
        is_there, similar = await _find(reader, mount, folder.rstrip("/") + "/", name)
        near = max(near, similar)  # Any suggestion beats an empty one; of several, the last in order is kept.
        if is_there and folder.startswith("static-"):
            is_static = True
        elif is_there:
            is_dynamic = True
    # `is_static` and `is_dynamic` tell where the name is listed. Every listing but `static-…` counts as dynamic, even keys.
    #
    #     the name is listed                                   result
    #     nowhere, but a similar one is                        False, and the path with that name
    #     nowhere, and no similar one is                       None
    #     only for the other kind, which has a twin route      False, and the twin's path
    #     in any other way                                     True; the second value then means nothing
    if not (is_static or is_dynamic):
        # The route may take its names from elsewhere, or a listing may be hidden. So only a similar name shows a mistake.
        if near:
            return False, _with_name(path, name, near)
        return None, ""
    asks_for_static = path.startswith("static-")
    twin = path.removeprefix("static-") if asks_for_static else f"static-{path}"
    has_asked_kind = is_static if asks_for_static else is_dynamic
    if not has_asked_kind and engine.declarations_of(twin):
        return False, twin
    return True, _with_name(path, name, near)


async def _find(reader: Reader, mount: Mount, folder: str, name: str) -> tuple[bool | None, str]:
    """Tell whether a folder has a name, or None if it cannot be listed; and return the most similar name if it has not."""
    # A name can have several segments: for "team/app/db", `above` is "team/app/", and `last` is "db".
    above = name[: name.rstrip("/").rfind("/") + 1]
    last = name.removeprefix(above)
    if (names := await _listed(reader, mount, folder + above)) is None:
        return None, ""
    if above and not names:  # The mistake is further up.
        _, near_above = await _find(reader, mount, folder, above)
        if not near_above:
            return False, ""
        return False, near_above + last
    if last in names:
        return True, ""
    if f"{last}/" in names:  # The name is that of a folder, and lacks only the slash.
        return False, f"{above}{last}/"
    near = await reader.ctx.in_thread(partial(nearest, last, names))
    if not near:
        return False, ""
    return False, above + near


async def _listed(reader: Reader, mount: Mount, folder: str) -> list[str] | None:
    """Return the names in a folder; None if the engine has no such listing, the client may not send it, or it fails."""
    engine = reader.view.engine_of(mount)
    is_served = engine and any(each.operation is Operation.LIST for each in engine.declarations_of(folder.rstrip("/")))
    if not (is_served and reader.permits(mount.path + folder, Operation.LIST)):
        return None
    try:
        response = await reader.inner_read(mount, folder, Operation.LIST).response()
    except NotFound:
        return []
    except RequestError:
        return None
    return list(response.data.get("keys", ())) if isinstance(response.data, dict) else []

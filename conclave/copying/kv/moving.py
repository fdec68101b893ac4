"""The requests that a move of a kv secret needs beyond those of a copy. `copying.py` decides when to send them.

Conclave moves a versioned secret itself, at `ROUTE`. In every other case, the client copies the secret, and then removes the
source. That removal must not destroy what another client has written meanwhile. So the client first takes a `look` at the
source, and `remove` deletes it only if it is still the same.

A *revision* identifies the state of a secret's record, and changes with each write. Conclave returns it on request, and
accepts it as the condition of a removal (`engines/kv/revisions.py`). Vault and OpenBao have no revisions.
"""

from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, NamedTuple

from conclave.copying.kv.model import Folder, Secret
from conclave.copying.kv.reading import State, read_state, read_versions
from conclave.copying.remote import Refused, Remote
from conclave.formats import typed_json
from conclave.formats.typed_json import Raw

ROUTE: Final = "sys/move-secret"


class Changed(Exception):
    """Another client has changed the secret."""


class Seen(NamedTuple):
    """A secret at one moment: its metadata, or its data if it has no versions.

    `revision` is empty unless the server is Conclave.
    """

    content: State | Raw
    revision: str = ""


@dataclass
class _Revised:
    """Conclave's response to a read with `?revision=true`. `data` is for a secret without versions."""

    conclave_revision: str
    data: Raw = b""


def look(remote: Remote, folder: Folder, path: str) -> Seen | None:
    """Return the state of a secret; None if there is none."""
    # The query asks Conclave for the revision. It also keeps a proxy's cache from responding.
    # On a mount without versions, `api_path` omits "metadata", so this reads the secret's data.
    content = remote.read(folder.api_path("metadata", path), Raw, {"revision": "true"})
    if content is None:
        return None
    revised = _Revised(conclave_revision="", data=content)
    with suppress(typed_json.Mismatch):  # Other servers ignore the query, and return the plain content.
        revised = typed_json.decode(content, _Revised)
    return Seen(typed_json.decode(content, State) if folder.is_versioned else revised.data, revised.conclave_revision)


def read_seen(remote: Remote, folder: Folder, path: str, seen: Seen) -> Secret:
    """Return the secret in that state, without the data of deleted versions."""
    content = seen.content
    return read_versions(remote, folder, path, content) if isinstance(content, State) else Secret(path, content)


def has_route(remote: Remote) -> bool:
    """Tell whether the server can move versioned secrets itself, for this token."""
    try:
        remote.read(ROUTE, Raw)
    except Refused as error:
        # The route asks for its fields. Without the route, the status is 403, or 404 for a root token.
        return error.status == HTTPStatus.BAD_REQUEST
    return False


def move_on_server(remote: Remote, fields: dict[str, str], *, is_dry_run: bool) -> list[str]:
    """Move a secret, or only check that, and return the server's warnings."""
    response = remote.get(ROUTE, fields) if is_dry_run else remote.write(ROUTE, fields)
    return response.get("warnings") or []


def has_arrived(remote: Remote, target: Folder, path: str, source: Seen) -> bool:
    """Tell whether the target's newest version is the one that a versioned source had."""
    # If the response of a server's move is lost, the repeated request finds no source. This then shows that the move
    # has happened. A version is recognised by the time at which it was written.
    assert isinstance(source.content, State), "the mount has versions"
    found = read_state(remote, target, path)
    return found is not None and found.written_time == source.content.written_time


def touch(remote: Remote, folder: Folder, path: str) -> None:
    """Give a secret a new revision, if it has one, by writing its custom metadata or data again with check-and-set.

    Raises:
        Changed, Refused: see their classes.
    """
    # A move touches its target. If another client moves that target away at the same time, its `remove` then fails.
    # Otherwise, a move from A to B and one from B to A could both remove their source.
    seen = look(remote, folder, path)
    if seen is None:
        raise Changed
    if not seen.revision:
        return
    content = seen.content
    api_path = folder.api_path("metadata", path)
    if isinstance(content, State):
        version = content.current_metadata_version or 0
        remote.write(api_path, {"custom_metadata": content.custom_metadata, "metadata_cas": version})
    else:
        remote.write(api_path, content, {"revision": seen.revision})


def remove(remote: Remote, folder: Folder, path: str, seen: Seen) -> None:
    """Remove a secret that is still as it was seen. Without a revision, a write just before the request goes unnoticed.

    Raises:
        Changed, Refused: see their classes.
    """

    def is_needed() -> bool:  # `Remote.delete` asks this right before each attempt.
        now = look(remote, folder, path)
        if now is None:
            return False
        # The content stands in for the revision on a server that tells none.
        if (now.revision or now.content) != (seen.revision or seen.content):
            raise Changed
        return True

    params = {"revision": seen.revision} if seen.revision else None
    remote.delete(folder.api_path("metadata", path), params, is_needed)

"""The steps that only a move has: reading deleted versions, and removing a source that has not changed.

The API returns a deleted version's data only after an undelete. So a move undeletes it, reads it and deletes it again.
Meanwhile the custom metadata has its number (`UNDELETED_MARK`), so that it still counts as deleted after an interruption.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import batched
from typing import Final, NamedTuple

from conclave.formats import typed_json
from conclave.formats.typed_json import Raw
from conclave.migration.kv import histories
from conclave.migration.kv.model import Folder, Secret
from conclave.migration.kv.reading import (
    DATA_BYTES_MAX,
    UNDELETED_MARK,
    State,
    TooLarge,
    read_state,
    read_version,
    read_versions,
)
from conclave.migration.remote import Remote

UNDELETED_MAX: Final = 32
"""Versions that are undeleted at once; their numbers must fit into one entry of custom metadata."""


class Changed(Exception):
    """Another client has changed the secret."""


class Seen(NamedTuple):
    """A secret at one moment: its metadata, or its data if it has no versions.

    Only Conclave tells a revision (`engines/kv/revisions.py`).
    """

    content: State | Raw
    revision: str = ""


@dataclass
class _Revised:
    conclave_revision: str
    data: Raw = b""


def look(remote: Remote, folder: Folder, path: str) -> Seen | None:
    """Return the state of a secret; None if there is none. The parameter also keeps a proxy's cache from responding."""
    content = remote.read(folder.api_path("metadata", path), Raw, {"revision": "true"})
    if content is None:
        return None
    revised = _Revised("", content)
    with suppress(typed_json.Mismatch):
        revised = typed_json.decode(content, _Revised)
    return Seen(typed_json.decode(content, State) if folder.is_versioned else revised.data, revised.conclave_revision)


def read_seen(remote: Remote, folder: Folder, path: str, seen: Seen) -> Secret:
    """Return the secret in that state, without the data of deleted versions."""
    content = seen.content
    return read_versions(remote, folder, path, content) if isinstance(content, State) else Secret(path, content)


def read_deleted(remote: Remote, folder: Folder, secret: Secret) -> Secret:
    """Return a secret with the data of its deleted versions.

    Raises:
        Changed, Refused, TooLarge: see their classes.
    """
    path, numbers = secret.path, [each.version for each in secret.versions if each.is_deleted]
    if not numbers:
        return secret
    # This ends an interrupted attempt, and fails in time if the token could not delete them again.
    remote.write(folder.api_path("delete", path), {"versions": numbers})
    data: dict[int, Raw] = {}
    for some in batched(numbers, UNDELETED_MAX, strict=False):
        _mark(remote, folder, path, some)
        try:
            remote.write(folder.api_path("undelete", path), {"versions": some})
            data |= {number: read_version(remote, folder, path, number) for number in some}
        finally:
            remote.write(folder.api_path("delete", path), {"versions": some})
            _mark(remote, folder, path, [])
        if sum(map(len, data.values())) > DATA_BYTES_MAX:
            raise TooLarge
    if not all(data.values()):
        raise Changed
    return histories.with_deleted(secret, data)


def _mark(remote: Remote, folder: Folder, path: str, numbers: Sequence[int]) -> None:
    state = read_state(remote, folder, path)
    if state is None:
        raise Changed
    custom = state.own_metadata | ({UNDELETED_MARK: ",".join(map(str, numbers))} if numbers else {})
    fields = {"custom_metadata": custom, "metadata_cas": state.current_metadata_version or 0}
    remote.write(folder.api_path("metadata", path), fields)


def touch(remote: Remote, folder: Folder, path: str) -> None:
    """Give a secret a new revision, if it has one, by writing what it has with check-and-set.

    Raises:
        Changed, Refused: see their classes.
    """
    seen = look(remote, folder, path)
    if seen is None:
        raise Changed
    if not seen.revision:
        return
    content, api_path = seen.content, folder.api_path("metadata", path)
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

    def is_needed() -> bool:
        now = look(remote, folder, path)
        if now is not None and (now.revision or now.content) != (seen.revision or seen.content):
            raise Changed
        return now is not None

    params = {"revision": seen.revision} if seen.revision else None
    remote.delete(folder.api_path("metadata", path), params, is_needed)

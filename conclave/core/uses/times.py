"""Stores when each secret or role (an *object*) was last used, so that reports can find the unused ones.

Each object has one small record, at `last-used/<hash>` in its mount's storage. An object is identified by its name and by the
`directories` in which its engine may keep it. The engine declares these as a `Stored` in `Engine.reported`.

A *note* is a use or a creation that a process has seen (`notes.py`). A write for each use would be too many, so a stored use
stands for all uses within the next `resolution_ns`.

No prepared write reads these records, so they conflict with none. They are deleted in the step that deletes
their object, and with their mount. They hold only times, and do not use the key of a sealable namespace; so a node can still
store its notes after that namespace is sealed.
"""

from collections.abc import Sequence
from typing import Final, override

from msgspec import Struct, structs

from conclave.core.state.view import StateView
from conclave.core.uses.notes import Note, Notes
from conclave.crypto.primitives import hash_text
from conclave.sdk.engine.reports import USE_TIMES, Reported, Stored
from conclave.sdk.records import Records


class UseTimes(Struct, array_like=True, frozen=True, gc=False):
    """The times of one object; 0: unknown. New fields go last, with defaults.

    Attributes:
        used_ns: the last recorded use.
        until_ns: further uses before this time were not recorded.
        created_ns: only for objects whose records have no such time.
    """

    used_ns: int = 0
    until_ns: int = 0
    created_ns: int = 0


_NONE: Final = UseTimes()


def read_times(view: StateView, mount_uuid: str, directories: Sequence[str], name: str) -> UseTimes:
    """Return the times of an object."""
    return view.root.mount_storage(mount_uuid).get(_path(directories, name), UseTimes) or _NONE


def changed_times(view: StateView, note: Note, resolution_ns: int) -> UseTimes | None:
    """Return the times of an object after a note; None if they are precise enough without it."""
    (mount_uuid, directories, name, is_created), time_ns = note
    times = read_times(view, mount_uuid, directories, name)
    if is_created:
        return structs.replace(times, created_ns=time_ns) if time_ns > times.created_ns else None
    # A stored use far in the future would otherwise hide all real uses until then.
    is_from_wrong_clock = times.used_ns > view.wall_ns + resolution_ns
    # The two ends differ if the resolution has changed since the use was stored.
    covered_until_ns = min(times.until_ns, times.used_ns + resolution_ns)
    if time_ns < covered_until_ns and not is_from_wrong_clock:
        return None
    return UseTimes(used_ns=time_ns, until_ns=time_ns + resolution_ns, created_ns=times.created_ns)


def store_note(view: StateView, note: Note, resolution_ns: int) -> None:
    """Store a note, unless its object has been deleted."""
    (mount_uuid, directories, name, _is_created), _time_ns = note
    storage = view.root.mount_storage(mount_uuid)
    if _exists(storage, directories, name) and (times := changed_times(view, note, resolution_ns)):
        storage.put(_path(directories, name), times)


def inherit_times(view: StateView, mount_uuid: str, directories: Sequence[str], name: str, times: UseTimes) -> None:
    """Give an object the times of one that has moved there, unless it was used later itself."""
    if times.used_ns > read_times(view, mount_uuid, directories, name).used_ns:
        view.root.mount_storage(mount_uuid).put(_path(directories, name), times)


class ReportedRecords(Records):
    """The storage of a mount in a step that writes. It deletes the times of an object together with its last record."""

    __slots__ = ("_reported",)

    def __init__(self, storage: Records, reported: Sequence[Reported]) -> None:
        self.directory = storage.directory
        self._reported = reported

    @override
    def delete(self, path: str) -> bool:
        if not self.directory.delete(path):
            return False
        found = self._object_at(path)
        if found is not None:
            stored, name = found
            if not _exists(self, stored.directories, name):  # It may have a record in another of its directories.
                self.directory.delete(_path(stored.directories, name))
        return True

    def _object_at(self, path: str) -> tuple[Stored, str] | None:
        """Return the declaration and the name of the object whose record has this path; None for any other record."""
        for each in self._reported:
            if isinstance(each, Stored) and path.startswith(each.directories):
                return each, path.removeprefix(next(filter(path.startswith, each.directories)))
        return None


class NotingRecords(ReportedRecords):
    """Replaces `ReportedRecords` while uses are recorded. It also notes new objects, so that they do not look long unused."""

    __slots__ = ("_mount_uuid", "_notes", "_view")

    def __init__(self, view: StateView, mount_uuid: str, reported: Sequence[Reported], notes: Notes) -> None:
        super().__init__(view.mount_storage(mount_uuid), reported)
        self._view = view
        self._mount_uuid = mount_uuid
        self._notes = notes

    @override
    def put(self, path: str, value: bytes | Struct) -> None:
        super().put(path, value)
        found = self._object_at(path)
        if found is None:
            return
        stored, name = found
        if stored.describe is not None:  # The object's own record tells when it was created.
            return
        is_new = not self._view.transaction.is_committed(self.directory.key_of(path))
        if is_new:
            self._notes.add(self._mount_uuid, stored, name, self._view.wall_ns, is_created=True)


def _exists(storage: Records, directories: Sequence[str], name: str) -> bool:
    return any(storage.exists(directory + name) for directory in reversed(directories))


def _path(directories: Sequence[str], name: str) -> str:
    # Only the first directory counts, so the path stays the same when the object moves to a later one.
    return USE_TIMES + hash_text(directories[0] + name, "conclave-use")[:32]

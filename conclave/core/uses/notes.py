"""The uses that one process has seen and not yet passed on. Pure.

Reports show the secrets and roles that nobody uses. A *use* is a read of a secret, or a login with a role, for example. A
write for each use would be too costly. So a process keeps a *note* in memory: the object, its *subject*, and the time. A
repeated use only replaces that time. `system/events/reports/recording.py` takes the notes and sends them to the leader.

An engine declares each kind of such objects as a `Stored`, with the directories of their records.
"""

from collections.abc import Callable, Iterable
from typing import Final

from conclave.sdk.engine.reports import Reported, Stored

NOTES_BYTES_MAX: Final = 64 << 20
"""Room for about 250,000 secrets with typical paths. Further notes are dropped. At half of it, all are passed on early."""
NOTE_OVERHEAD_BYTES: Final = 220
"""The memory of a note, besides its name."""

type Subject = tuple[str, tuple[str, ...], str, bool]
"""The id of a mount, `Stored.directories`, a name, and whether the object was created rather than used."""
type Note = tuple[Subject, int]
"""A subject, and its time in nanoseconds since 1970."""


class Notes:
    """The latest time of each subject.

    Args:
        on_filling: called for each new subject once half of the memory is used.
        on_dropped: gets the number of notes for which there is no room.
    """

    __slots__ = ("_on_dropped", "_on_filling", "_size_bytes", "_times")

    def __init__(self, on_filling: Callable[[], None], on_dropped: Callable[[int], None]) -> None:
        self._on_filling = on_filling
        self._on_dropped = on_dropped
        self._times: dict[Subject, int] = {}
        self._size_bytes = 0

    def add(self, mount_uuid: str, stored: Stored, name: str, now_ns: int, *, is_created: bool = False) -> None:
        """Note that an object is used or created."""
        subject = (mount_uuid, stored.directories, name.lower() if stored.is_lower_case else name, is_created)
        if subject in self._times or self._reserve(name):
            self._times[subject] = now_ns

    def add_login(self, mount_uuid: str, reported: Iterable[Reported], role: str, now_ns: int) -> None:
        """Note a login with a role. `reported` is the auth method's declaration, whose first `Stored` describes its roles."""
        if roles := next((each for each in reported if isinstance(each, Stored)), None):
            self.add(mount_uuid, roles, role, now_ns)

    def merge(self, notes: Iterable[Note], dropped: int) -> None:
        """Add the notes of another process, and the number that it has dropped."""
        for subject, time_ns in notes:
            _mount_uuid, _directories, name, _is_created = subject
            known_ns = self._times.get(subject, 0)
            if known_ns or self._reserve(name):
                self._times[subject] = max(known_ns, time_ns)
        self._on_dropped(dropped)

    def take(self) -> dict[Subject, int]:
        """Return all notes, and start again without any."""
        taken, self._times = self._times, {}
        self._size_bytes = 0
        return taken

    def _reserve(self, name: str) -> bool:
        # Counts the memory for a new subject. If the memory is full, it reports the note as dropped, and returns False.
        if self._size_bytes >= NOTES_BYTES_MAX:
            self._on_dropped(1)
            return False
        self._size_bytes += NOTE_OVERHEAD_BYTES + len(name)
        if self._size_bytes >= NOTES_BYTES_MAX // 2:
            self._on_filling()
        return True

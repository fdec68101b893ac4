"""The program versions that have led this cluster, and their first dates, for `sys/version-history`."""

from typing import Final

from msgspec import Struct

from conclave.core.state.clock import request_clock_tasks
from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.sdk.records import Records

_DIRECTORY: Final = "version"


class Installed(Struct, array_like=True, frozen=True):
    """A version, the time when it first led, and the previous version. New fields go last, with defaults."""

    version: str
    installed_ns: int
    previous: str = ""


def history(view: StateView) -> list[Installed]:
    """Return all versions that have led, oldest first."""
    cluster = view.area(AREA_CLUSTER)
    found = (cluster.get(f"{_DIRECTORY}/{name}", Installed) for name in cluster.list(_DIRECTORY))
    return sorted((each for each in found if each is not None), key=lambda each: each.installed_ns)


def note_version(view: StateView, version: str) -> int:
    """Record that this version leads, unless it has led before; return the number of new records, 0 or 1.

    The leader runs this as one of the steps in `core/background/scheduler.py`, which each return the amount of their work.
    """
    cluster: Records = view.area(AREA_CLUSTER)
    if cluster.get(f"{_DIRECTORY}/{version}") is not None:
        return 0
    before = history(view)
    previous = before[-1].version if before else ""
    installed = Installed(version, view.now_ns, previous)
    cluster.put(f"{_DIRECTORY}/{version}", installed)
    if before:
        # This version may have work that the previous one did not schedule, such as the renewal of a CRL. So each mount
        # runs its `Engine.clock_task`, as it does after a restore.
        request_clock_tasks(view)
    return 1

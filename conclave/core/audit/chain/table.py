"""The checkpoints in the replicated state: the latest one of each run. They outlast their device.

Chained audit records show a change within a file, but not that its end was cut off. So the state keeps a *checkpoint*: the
number and the MAC of the last confirmed record of a run. A *run* is an uninterrupted series of one node's records under one
key, and a *log* is an audit device with its destination. `links.py` has the formats.

Area `audit-chain`: `<log>-<node>-<run>`.
"""

from contextlib import suppress
from typing import Final

from conclave.core.audit.chain.links import Checkpoint, node_tag
from conclave.core.state.view import AREA_AUDIT_CHAIN, StateView
from conclave.storage.errors import Corrupt

RUNS_MAX: Final = 512
"""Limit of runs with a checkpoint, so that one response has them all. The least recent one is dropped."""


class CheckpointTable:
    """The checkpoints of all nodes and devices."""

    def __init__(self, view: StateView) -> None:
        self._records = view.area(AREA_AUDIT_CHAIN)

    def all(self) -> list[Checkpoint]:
        """Return every checkpoint."""
        found = (self._records.get(name, Checkpoint) for name in self._records.list())
        return [each for each in found if each is not None]

    def latest(self, log: str, node_id: str) -> Checkpoint | None:
        """Return the checkpoint of a node's last run."""
        start = f"{log}-{node_tag(node_id)}-"
        names = [name for name in self._records.list() if name.startswith(start)]
        return self._records.get(max(names), Checkpoint) if names else None  # The ids of a node's runs ascend.

    def advance(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint, unless its run has a later one."""
        stored = self._records.get(_name(checkpoint), Checkpoint)
        if stored is not None and stored.progress >= checkpoint.progress:
            return
        if stored is None and self._records.directory.count(limit=RUNS_MAX) >= RUNS_MAX:
            self._records.delete(_name(min(self.all(), key=lambda each: each.time_ns)))
        self._records.put(_name(checkpoint), checkpoint)

    def merge(self, checkpoints: list[Checkpoint]) -> None:
        """Store many checkpoints like `advance`, in one pass."""
        by_progress = sorted([*self.all(), *checkpoints], key=lambda each: each.progress)
        latest = {_name(each): each for each in by_progress}  # A run's later checkpoint replaces its earlier one.
        names = sorted(latest, key=lambda name: latest[name].time_ns)
        for name in names[:-RUNS_MAX]:
            self._records.delete(name)
        for name in names[-RUNS_MAX:]:
            self._records.put(name, latest[name])


def keep_checkpoints(live: StateView, restored: StateView) -> None:
    """Add the live checkpoints to a state that is being restored.

    Without its checkpoint, a run could be rewritten by somebody who has its key, even after that key was replaced.
    """
    with suppress(Corrupt):  # A restore is the way out of a damaged state, so damaged checkpoints must not stop it.
        CheckpointTable(restored).merge(CheckpointTable(live).all())


def _name(checkpoint: Checkpoint) -> str:
    return f"{checkpoint.log}-{node_tag(checkpoint.node_id)}-{checkpoint.run}"

"""Writes the append jobs of the Raft core in order, and releases their responses once they are durable.

The *core* is the pure `Raft` object, which cannot use the disk. It hands out an `AppendJob` instead: entries, a vote or a
snapshot to store, with the *responses*, the messages that must wait until that is durable. If the installation of a snapshot
is abandoned, the driver (`driver.py`) replaces the core by a new one, while writes of the old core may still be running.

Rules enforced here:

* Jobs are written in the order in which the core created them.
* While a snapshot is being installed, nothing is written, and so nothing is acknowledged. Later jobs are held until log
  and state have been replaced.
* Results of jobs of an earlier core (from before a snapshot was abandoned) are ignored.

This module installs nothing and sends nothing: it reports which snapshot to install, and which responses may be sent.
"""

from collections.abc import Callable, Sequence

from msgspec import structs

from conclave.cluster.raft import AppendJob, ConfChangeV2, EntryKind, Message, decode_conf_change
from conclave.cluster.replication.compaction import RetainedBytes
from conclave.cluster.replication.persistence import Append, Done, Writer, append_record


class AppendJobs:
    """The append jobs of one node.

    Args:
        writer: makes the log durable.
        snapshot_offered: called with a job whose snapshot must be installed before anything else is written.
        change_received: called with each membership change before its entry is written.
        durable: called with the responses of a job once it and all earlier jobs are durable.

    Attributes:
        retained: tells from which index on the log is kept for peers that were away briefly. It gets each entry's size.
    """

    def __init__(
        self,
        writer: Writer,
        *,
        snapshot_offered: Callable[[AppendJob], None],
        change_received: Callable[[ConfChangeV2], None],
        durable: Callable[[Sequence[Message]], None],
    ) -> None:
        self.retained = RetainedBytes()
        self._writer = writer
        self._snapshot_offered = snapshot_offered
        self._change_received = change_received
        self._durable = durable
        self._generation = 0  # rises with each new core
        self._installing: AppendJob | None = None
        self._held: list[AppendJob] = []  # the jobs that wait for the snapshot of `_installing`

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot is being installed."""
        return self._installing is not None

    def begin(self) -> None:
        """Drop the jobs of the previous core: a new core is built from the durable state."""
        self._generation += 1
        self._installing = None
        self._held = []

    def add(self, job: AppendJob) -> None:
        """Queue the next job of the core."""
        if self._installing is not None:
            self._held.append(job)
        elif job.snapshot is not None:
            self._installing = job
            self._snapshot_offered(job)
        elif job.must_sync or job.responses:  # A commit index alone is not written.
            self._write(job)

    def resume(self) -> None:
        """Continue after an installed snapshot: first with the rest of its own job, then with the held ones."""
        job, self._installing = self._installing, None
        assert job is not None, "no snapshot was being installed"
        self._write(structs.replace(job, snapshot=None))
        held, self._held = self._held, []
        for waiting in held:
            self.add(waiting)

    def call_after_writes(self, step: Done) -> None:
        """Call `step` when all current writes are durable, unless the core has been replaced by then."""
        # An empty write only takes its place in the writer's order.
        self._writer.submit(Append(hard_state=None, entries=[]), self._of_this_core(step))

    def _write(self, job: AppendJob) -> None:
        for entry in job.entries:
            if entry.kind is not EntryKind.NORMAL:
                self._change_received(decode_conf_change(entry))
        if job.entries:
            self.retained.appended(job.entries[-1].index, (len(entry.data) for entry in job.entries))
        responses = job.responses
        self._writer.submit(append_record(job), self._of_this_core(lambda: self._durable(responses)))

    def _of_this_core(self, step: Done) -> Done:
        generation = self._generation

        def step_if_current() -> None:
            if generation == self._generation:
                step()

        return step_if_current

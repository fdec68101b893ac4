"""Finds the records that the holder of a replaced key may have written. Pure.

Each audit record has a MAC that also covers the previous record (`core/audit/chain/links.py`). A *run* is an uninterrupted
series of such records. Its *checkpoint*, in the cluster's state, has the number and the MAC of its last confirmed record.

The key for the MACs is replaced when a rotation begins a new *epoch*. The key of an earlier epoch may have leaked, and its
holder can compute valid MACs. So the *segments* of a log (consecutive records of one run, from `scanning.py`) must also
follow these rules:

* A run has one key, that of its checkpoint.
* The records up to a checkpoint are proven by its MAC. No record follows a final checkpoint.
* All other records must be from before the rotation. A node may learn of a rotation late, but then its checkpoint or its next
  run shows that.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from conclave.audit_logs.verification.scanning import Segment
from conclave.core.audit.chain.links import Checkpoint, started_ns
from conclave.formats.timestamps import parse_rfc3339, rfc3339

LAG_NS_MAX: Final = 10 * 10**9
"""How long a run may have continued after its last checkpoint, if its node was killed during a rotation."""
_ILLEGIBLE_NS: Final = 1 << 80
"""Later than any date, so that a record with an illegible time counts as written after the rotation."""


class ReplacedKeys:
    """Judges the segments of one device on one node.

    Args:
        checkpoints: those of this device and node, by run.
        ends_ns: the date at which the key of each earlier epoch was replaced.
    """

    def __init__(
        self, segments: Sequence[Segment], checkpoints: Mapping[str, Checkpoint], ends_ns: Mapping[str, int]
    ) -> None:
        self._checkpoints = checkpoints
        self._ends_ns = ends_ns
        # A run has the epoch of its checkpoint, or else that of its first segment, which `reversed` assigns last.
        self._epochs = {each.first.run: each.epoch for each in reversed(segments)}
        self._epochs |= {run: each.epoch for run, each in checkpoints.items()}
        # The last record of each segment. Under a replaced key, the scan ends a segment at its run's checkpoint. So if the
        # log has the record that a checkpoint confirms, that record is among these.
        self._tails = {(each.last.run, each.last.number, each.last.mac) for each in segments}
        # By run: its number of records according to the next run, and the segment that starts that next run.
        self._next_runs: dict[str, tuple[int, Segment]] = {}
        for segment in segments:
            if segment.first.previous_run is not None:
                run, records = segment.first.previous_run
                self._next_runs[run] = (records, segment)

    def is_proven(self, segment: Segment) -> bool:
        """Tell whether no replaced key could have made these records, provided that their run has no gap."""
        if segment.epoch not in self._ends_ns:  # Its key is the current one.
            return True
        checkpoint = self._checkpoints.get(segment.first.run)
        if checkpoint is None or segment.last.number > checkpoint.records:
            return False
        return (checkpoint.run, checkpoint.records, checkpoint.mac) in self._tails

    def problem(self, segment: Segment) -> str:
        """Return the rule that a segment breaks; empty if there is none."""
        run = segment.first.run
        if segment.epoch != self._epochs[run]:
            return "the record has another key than its run"
        if self.is_proven(segment):
            return ""
        checkpoint = self._checkpoints.get(run)
        if checkpoint is not None and checkpoint.is_final and segment.last.number > checkpoint.records:
            return "the record has a replaced key, and follows the end of its run"
        if max(started_ns(run), _ns_of(segment.latest_time)) > self._deadline_ns(segment, checkpoint):
            date = rfc3339(self._ends_ns[segment.epoch])
            return (
                f"the records from here to line {segment.end.line} have a key that was replaced at {date}, but go on after "
                "that without a checkpoint; they are forged, or their node was cut off from the cluster"
            )
        return ""

    def _deadline_ns(self, segment: Segment, checkpoint: Checkpoint | None) -> int:
        """Return the latest date that a segment's unproven records may have.

        That is the date of the rotation, unless the node provably went on with the old key: until shortly after the run's
        checkpoint, or until the start of the next run, if that run's first record counts these records.
        """
        dates_ns = [self._ends_ns[segment.epoch]]
        if checkpoint is not None:
            dates_ns.append(checkpoint.time_ns + LAG_NS_MAX)
        # The first record of a run states how many records the previous run had. That count extends the deadline only if
        # it includes this whole segment, and exceeds the checkpoint's. Without a next run, the count is 0, and the default
        # for `following` is not used.
        counted_records, following = self._next_runs.get(segment.first.run, (0, segment))
        confirmed_records = checkpoint.records if checkpoint else 0
        is_counted = counted_records >= segment.last.number and counted_records > confirmed_records
        if is_counted and following.first.run > segment.first.run:  # The ids of a node's runs ascend.
            # Workers write in batches, so the times of two runs overlap. The deadline is therefore `LAG_NS_MAX` after the
            # start of `following`, but no later than its end. A forger cannot choose these times freely, because
            # `problem` judges `following`, too.
            dates_ns.append(min(_ns_of(following.start.time) + LAG_NS_MAX, _ns_of(following.end.time)))
        return max(dates_ns)


def _ns_of(time: str) -> int:
    try:
        return parse_rfc3339(time)
    except ValueError:
        return _ILLEGIBLE_NS

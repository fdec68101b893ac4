"""What a cluster knows of writes that it has lost, and the operator's decision about them.

An *archive* is a continuous backup of the log, in numbered *segments*.

If a cluster starts on old disks, its archive has writes that its state lacks. Those writes may have revoked tokens, so the
cluster is *stopped*: it serves no secrets or logins. The operator's *decision* ends that: `conclave backup restore` brings
the writes back, and `conclave operator take-over` gives them up.

After a *recovery* (`raft recover`), the operator expects lost writes. The cluster then serves, and only scheduled changes in
external systems wait for the decision. `core/standing.py` has both states.

`Loss` is a local record: it is not replicated to secondaries (`local_records.py`). Release 0.4.0 ignores it.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.standing import STOPPED, State
from conclave.core.state.local_records import read_fixed, replication_key, store_fixed
from conclave.core.state.role import OPERATION_TOKENS_KEY, read_role
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest

LOSS_KEY: Final = replication_key("lost writes")


class Lack(Struct, array_like=True, frozen=True):
    """The end of an archive that has authentic writes which this cluster lacks. New fields go last, with defaults.

    Attributes:
        time_ns, date_ns: the cluster's time and the wall clock at the end of the archive.
        revoked: the secondaries that those writes may have revoked.
        first_segment, last_segment: the numbers of the first and the last readable segment with such writes.
        checksum: that of `last_segment`.
        shared_ns: the time of the last entry on the old disks, if the archive has that entry; otherwise 0.
    """

    time_ns: int
    date_ns: int
    revoked: tuple[str, ...] = ()
    first_segment: int = 1
    last_segment: int = 0
    checksum: bytes = b""
    shared_ns: int = 0


class Loss(Struct, array_like=True, frozen=True):
    """The record `LOSS_KEY`. New fields go last, with defaults.

    Attributes:
        lacks: by the archive's name.
        is_recovered: from `raft recover` until the decision.
        is_resumed: whether the operator has said that no secondary was promoted, during this outage of the archive.
        recovered_ns: the time of the last recovery. Lost writes from before that time never stop the cluster, even if they
            are found only after the decision.
        served_until_ns: a stopped cluster has accepted no write after this time; 0 if that is unknown.
    """

    lacks: dict[str, Lack] = {}
    is_recovered: bool = False
    is_resumed: bool = False
    recovered_ns: int = 0
    served_until_ns: int = 0

    @property
    def state(self) -> State | None:
        #   is_recovered   lacks                              state
        #   true           any                                RECOVERED
        #   false          one ends after `recovered_ns`      STOPPED
        #   false          all end at or before that time     RECOVERED
        #   false          none                               None: no decision is pending
        if self.is_recovered:
            return State.RECOVERED
        if any(lack.time_ns > self.recovered_ns for lack in self.lacks.values()):
            return State.STOPPED
        if self.lacks:  # The last recovery has lost all of these writes.
            return State.RECOVERED
        return None

    def ends_at(self, time_ns: int) -> bool:
        """Tell whether an archive ends at this cluster's time, so that a backup of that time has all its lost writes."""
        return any(lack.time_ns == time_ns for lack in self.lacks.values())

    def restored_by(self, time_ns: int) -> list[str]:
        """Return the archives whose lost writes come back with the restore of a backup of this time.

        A restore does not bring back the revocation of a secondary, so an archive with such a write is left out.
        """
        # The backup must be the very end of one archive. It then also covers the archives that end earlier.
        if not self.ends_at(time_ns):
            return []
        return [name for name, lack in self.lacks.items() if lack.time_ns <= time_ns and not lack.revoked]

    def may_be_continued_by(self, time_ns: int, restored_ns: int) -> bool:
        """Tell whether a backup's time follows every write of this cluster, whose last restore was at `restored_ns`."""
        # A restore's report asks this to tell whether the backup continues the live state
        # (`system/backup/setbacks/survey.py`). The backup must be later than the last accepted write, whose time must be
        # known. It must also be the latest end of an archive, or lie between the last restore and that end.
        end_ns = max((lack.time_ns for lack in self.lacks.values()), default=0)
        is_after_last_write = self.state is State.STOPPED and 0 < self.served_until_ns < time_ns
        is_end_of_archive = time_ns == end_ns
        is_between_restore_and_end = restored_ns < time_ns < end_ns
        return is_after_last_write and (is_end_of_archive or is_between_restore_and_end)

    def without(self, *names: str) -> Loss:
        """Return the record after the decision about these archives. A recovery is decided once no archive is left."""
        lacks = {name: lack for name, lack in self.lacks.items() if name not in names}
        return structs.replace(self, lacks=lacks, is_recovered=self.is_recovered and bool(lacks))


def read_loss(view: StateView) -> Loss:
    return read_fixed(view, LOSS_KEY, Loss) or Loss()


def store_loss(view: StateView, loss: Loss) -> None:
    """Replace the record. If the cluster is no longer stopped, and is no secondary, its operation tokens are deleted."""
    if loss != read_loss(view):
        store_fixed(view, LOSS_KEY, None if loss == Loss() else loss)
        if not has_operation_tokens(view):
            store_fixed(view, OPERATION_TOKENS_KEY, None)


def require_no_stop(view: StateView) -> None:
    """Raise `InvalidRequest` while the cluster is stopped; for changes that no repair needs.

    Such a change would outlast the restore, although the lost writes may have revoked the token that asks for it.
    """
    if read_loss(view).state is State.STOPPED:
        raise InvalidRequest(STOPPED)


def has_operation_tokens(view: StateView) -> bool:
    """Tell whether nobody can log in, so that key shares give an *operation token* (`core/tokens/operation_tokens.py`)."""
    return read_role(view).is_secondary or read_loss(view).state is State.STOPPED

"""The record about the last replacement of the cluster's authority. `system/keys/authority.py` does the work.

The *authority* is the CA that signs the certificates of the members. It is replaced on request, and after each full rotation
of the keys (`operator rotate -all`), which starts a *full epoch* in the keyring. The record remembers the full epoch that the
last replacement was for, so another one is due when the keyring has a different one.

The record is *local*: replication does not copy it to secondaries (`core/state/local_records.py`).
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.state.local_records import read_fixed, replication_key, store_fixed
from conclave.core.state.view import StateView

REPLACEMENT_KEY: Final = replication_key("authority")


class Replacement(Struct, array_like=True, frozen=True):
    """The last replacement. New fields go last, with defaults.

    Attributes:
        epoch: the key term and the start time of the last full epoch before it; None if there was none. The key term alone
            would not identify the epoch, because a secondary gets another cluster's key terms.
        install_time_ns: when it began; 0: never.
        is_requested: whether another one is due, even without a full epoch.
        left_behind: the Raft ids of the members that were sealed or unreachable at its end.
    """

    epoch: tuple[int, int] | None = None
    install_time_ns: int = 0
    is_running: bool = False
    is_requested: bool = False
    left_behind: tuple[int, ...] = ()


def read_replacement(view: StateView) -> Replacement:
    return read_fixed(view, REPLACEMENT_KEY, Replacement) or Replacement()


def change_replacement(view: StateView, **fields: object) -> None:
    store_fixed(view, REPLACEMENT_KEY, structs.replace(read_replacement(view), **fields))


def request_new_authority(view: StateView) -> None:
    """Have the authority replaced after this entry. A Raft member that is down meanwhile must join again."""
    change_replacement(view, is_requested=True)

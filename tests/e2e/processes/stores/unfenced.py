"""`conclave` with a planted fault: a deposed leader is not fenced.

`make fault NAME=chaos STORE=… PLANT=fencing` must notice it.

When the store rejects a leader's write, the write is repeated against the current head, as if it had no condition. Claims
keep their condition, so elections work as before.
"""

import sys

from msgspec import structs

from conclave.cli.main import main
from conclave.cluster.external import records
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.stores.store import Change

_fenced_change = StoredLog.change


async def _unfenced_change(stored: StoredLog, change: Change) -> bool:
    attempt = change
    while not await _fenced_change(stored, attempt):
        if not _continues_a_term(change) or (current := await stored.head()) is None:
            return False
        attempt = structs.replace(change, old=records.encode(current))
    return True


def _continues_a_term(change: Change) -> bool:
    if change.key != records.HEAD_KEY or change.old is None or change.new is None:
        return False
    old, new = (records.decode(each, records.Head) for each in (change.old, change.new))
    return old.term == new.term and not new.lost_index


if __name__ == "__main__":
    StoredLog.change = _unfenced_change  # type: ignore[method-assign, assignment]  # the planted fault
    sys.exit(main())

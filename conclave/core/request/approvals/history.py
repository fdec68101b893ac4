"""The history of requests for approval: who has asked for what, and what was decided. It has no body, query or result.

A request that needs an approval is *held*: it is stored with a wrapping token, whose accessor identifies it, and ends with
that token (`records.py`). No code of this package runs when the token expires. So the request's entry in the history is
written when the request is held, and says "expired" from the start; any other ending overwrites that. An entry that says
"expired" therefore belongs to an open request as long as `find_request` finds that request.

The entry lies in the request's namespace, under that namespace's key. The index lies in the requester's namespace, which is
called the *home*. Both are in the directory `AREA_TOKENS`:

    approval-history/<accessor>                          the `Entry`
    approval-times/<expiry> <requester> <accessor>       the index: empty records, whose names decide what is dropped

The name in the index ends with " decided" once another person has approved or denied the request.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Final

from msgspec import Struct, structs

from conclave.core.request.approvals.records import Approval, Ending, HeldRequest, find_request
from conclave.core.state.view import AREA_TOKENS, StateView
from conclave.core.tokens.store import TokenRecord
from conclave.crypto.primitives import hash_text
from conclave.formats.durations import NANOSECONDS

KEPT_DAYS: Final = 30
"""How long an entry stays after the end of its request's `ttl`. The audit log is the lasting record."""
ENTRIES_MAX: Final = 1024
"""Limit of the index of one home, because a listing reads all its entries."""
DROPPED_AT_ONCE: Final = 64
_KEPT_NS: Final = KEPT_DAYS * 86_400 * NANOSECONDS
_ENTRIES: Final = "approval-history/"
_INDEX: Final = "approval-times/"
_DECIDED: Final = " decided"


class Entry(Struct, array_like=True, frozen=True):
    """The last state of a request. New fields go last, with defaults."""

    token: TokenRecord
    approval: Approval
    ending: Ending = Ending.EXPIRED
    ended_ns: int = 0  # 0 while the ending is EXPIRED


def add(held: HeldRequest, requester: str) -> None:
    """Record a new request.

    A full history first drops one entry, if possible that of an ended request. It prefers undecided entries, among them
    those of the requester with the most entries, and among those the first to expire. So somebody who floods the history
    displaces their own undecided requests, and not the decisions.

    Args:
        requester: whose entries it counts among, such as an entity's id.
    """
    home = held.home
    token = held.token
    names = home.area(AREA_TOKENS).list(_INDEX)
    if len(names) >= ENTRIES_MAX:
        counts = Counter(map(_requester_in, names))
        # The sort is stable, and the names are already in the order of their expiries.
        names.sort(key=lambda name: (name.endswith(_DECIDED), -counts[_requester_in(name)]))
        ended = (name for name in names if find_request(home, _accessor_in(name)) is None)
        _drop(home, next(ended, names[0]))
    requester_hash = hash_text(requester, "conclave-held")[:16]
    home.area(AREA_TOKENS).put(f"{_INDEX}{token.expires_ns:020} {requester_hash} {token.accessor}", b"")
    held.view.area(AREA_TOKENS).put(
        _ENTRIES + token.accessor, Entry(token, structs.replace(held.approval, query={}, revision=None))
    )


def note(held: HeldRequest, ending: Ending = Ending.EXPIRED) -> None:
    """Record a decision, or the end of a request. With EXPIRED, the request stays open; any other ending is final."""
    area = held.view.area(AREA_TOKENS)
    name = _ENTRIES + held.token.accessor
    entry = area.get(name, Entry)
    if entry is not None and entry.ending is Ending.EXPIRED:
        ended_ns = 0 if ending is Ending.EXPIRED else held.view.now_ns
        area.put(name, Entry(held.token, structs.replace(held.approval, query={}, revision=None), ending, ended_ns))


def mark_decided(held: HeldRequest) -> None:
    """Keep a request longer in a full history."""
    area = held.home.area(AREA_TOKENS)
    for name in area.list(_INDEX):
        if name.endswith(held.token.accessor):
            area.delete(_INDEX + name)
            area.put(_INDEX + name + _DECIDED, b"")
            return


def find_ended(view: StateView, accessor: str) -> HeldRequest | None:
    """Return an ended request of any namespace; None if it is open or unknown, or its namespace is sealed."""
    owner = view.view_of_id(accessor)
    if owner is None or owner.is_sealed or not accessor.replace(".", "").isalnum():
        return None
    entry = owner.area(AREA_TOKENS).get(_ENTRIES + accessor, Entry)
    if entry is None or (entry.ending is Ending.EXPIRED and find_request(view, accessor) is not None):
        return None
    return HeldRequest(owner, entry.token, entry.approval, entry.ending, entry.ended_ns)


def accessors(view: StateView) -> Iterator[str]:
    """Yield the accessors of the entries whose home is this namespace or an ancestor. Some of the requests may be open."""
    for namespace_id in (*view.namespace.ancestors, view.namespace.id):
        yield from map(_accessor_in, view.above(namespace_id).area(AREA_TOKENS).list(_INDEX))


def overdue(home: StateView) -> list[str]:
    """Return some names in the index whose `KEPT_DAYS` have passed; this works in a sealed namespace, too."""
    oldest = home.area(AREA_TOKENS).list(_INDEX, limit=DROPPED_AT_ONCE)
    return [name for name in oldest if _expiry_ns_in(name) + _KEPT_NS <= home.now_ns]


def drop_overdue(namespace_id: str, root: StateView) -> None:
    if (home := root.of(namespace_id)) is not None:
        for name in overdue(home):
            _drop(home, name)


def _drop(home: StateView, name: str) -> None:
    home.area(AREA_TOKENS).delete(_INDEX + name)
    if (owner := home.view_of_id(_accessor_in(name))) is not None:
        owner.area(AREA_TOKENS).delete(_ENTRIES + _accessor_in(name))


# -- the parts of a name in the index --


def _expiry_ns_in(name: str) -> int:
    expiry, _, _ = name.partition(" ")
    return int(expiry)


def _requester_in(name: str) -> str:
    return name.split()[1]


def _accessor_in(name: str) -> str:
    return name.split()[2]

"""Decides until when each key term validates batch tokens.

A *batch token* is not stored: it is its own record, encrypted with the key of one *key term* of the keyring. So anybody who
has that key can forge one, and a replaced key must not validate tokens for longer than its real tokens last.

* The active key validates all its tokens. Its *bound* is a time by which all its tokens have expired. The transaction that
  issues a token raises the bound if necessary, and adds a margin, so that most tokens need no write.
* An earlier key validates tokens until its bound, and none if it has no bound.
* A revocation ends all earlier keys at once, and also the keys that an import has taken over from Vault or OpenBao.

A *clock step* is a jump forward of the wall clock that the cluster's time has not followed, as after a pause of the machines.
It shortens the lifetimes that began before it (`core/state/clock.py`).

Bounds belong to keys, not to terms, because two diverged histories of a cluster can use one term number for different keys.
Older releases store no bounds, so `system/keys/batch.py` estimates them. See docs/internals/adr/0047-key-epochs.md.
"""

from functools import partial
from hashlib import blake2b
from typing import Final

from msgspec import Struct

from conclave.core.state.clock import missed_ns
from conclave.core.state.local_records import RECEIVED_TIME_KEY, read_fixed, replication_key
from conclave.core.state.role import read_role
from conclave.core.state.view import AREA_CLUSTER, AREA_TOKENS, StateView
from conclave.formats.durations import NANOSECONDS
from conclave.storage.barrier.keyring import DataKey, Keyring

BOUNDS: Final = "batch-bounds"
"""The name of the record with the `Bounds`, in `AREA_CLUSTER`."""
BATCH_TERM_MIN: Final = "oldest-batch-term"
"""The name of the record with the lowest key term of a valid batch token (big endian), among the root namespace's tokens."""
IMPORTED_KEYS: Final = "imported-keys"  # the name of the record with the keys of imports, in the same place
# The storage key of the record with an `Ended`. "Key" in this name does not mean a key of the keyring.
ENDED_KEY: Final = replication_key("ended batch keys")
# The latest possible time, which stands for "never".
UNBOUNDED_NS: Final = (1 << 64) - 1
# The next two set the margin of a bound, and have nothing to do with clock steps. `STEP_NS_MIN` is the smallest margin.
STEPS_PER_TTL: Final = 10
"""The margin of a bound is the token's lifetime divided by this. So a bound is written this often in one lifetime."""
STEP_NS_MIN: Final = 10 * NANOSECONDS


class Bounds(Struct, array_like=True, frozen=True):
    """The record `BOUNDS`. New fields go last, with defaults.

    Attributes:
        open_term: bounds apply only below this term; the keys from it on validate all their tokens. It is the active term,
            unless an older release has rotated the key. It is 0 as long as the record does not exist.
        until_ns: the bound of each key, by `_id_of` that key.
    """

    open_term: int = 0
    until_ns: dict[bytes, int] = {}


class Ended(Struct, array_like=True, frozen=True):
    """The record `ENDED_KEY`: revocations that must outlast a failback. New fields go last, with defaults.

    A *failback* makes a former primary a secondary, and discards its unreplicated writes. These may include a revocation.
    So the revoked keys are kept in this *local* record, which replication does not replace.
    """

    key_ids: tuple[bytes, ...] = ()
    imports_ns: int = 0  # keys that were imported before this time have ended, too


_UNKNOWN: Final = Bounds()
_NONE_ENDED: Final = Ended()


def accepted_until_ns(view: StateView, term: int, granted_ns: int = UNBOUNDED_NS) -> int:
    """Return when the batch tokens of a key term end at the latest: 0 to `UNBOUNDED_NS`.

    Clock steps must shorten a bound as they shorten a token. But a forger chooses a token's times, and could date it after
    a step. So all clock steps since the key's replacement count, whatever the token says. The caller applies those after
    `granted_ns`, the start of the token's lifetime, so only the steps between the two times are subtracted here.

    For example, a key is replaced at 10:00, the clock steps by an hour at 10:05, and a token claims to be from 10:10. The
    caller subtracts nothing from that token, so the bound comes an hour earlier.
    """
    # 0 rejects all tokens of the term: its key is unknown or revoked, or is an earlier key without a bound.
    key = view.barrier.keyring.terms.get(term)
    if key is None or term < term_min(view):
        return 0
    if (ended := ended_here(view).key_ids) and _id_of(key) in ended:
        return 0
    bounds = read_bounds(view)
    if term >= bounds.open_term:
        return UNBOUNDED_NS
    until_ns = bounds.until_ns.get(_id_of(key), 0)
    # `ahead_ns` is the cluster's time minus the wall clock. While it is 0, no clock step counts.
    if until_ns > view.now_ns and view.ahead_ns:
        # `missed_ns` is the total length of the clock steps after a time. So this subtracts the steps since the key's
        # replacement, without those that the caller applies.
        until_ns -= max(0, missed_ns(view, _replaced_ns(view, term)) - missed_ns(view, granted_ns))
    return max(0, until_ns)


def cautious_created_ns(view: StateView, term: int, created_ns: int) -> int:
    """Return the time from which clock steps shorten a batch token: its creation, or an earlier time.

    While a secondary is paused, its time stands still, and the primary goes on issuing tokens. By their times, those tokens
    seem to be younger than the secondary's clock step, and would escape it. So a token counts as created before its key
    was replaced and, on a secondary, no later than the time that was last received from the primary.
    """
    if created_ns > (replaced_ns := _replaced_ns(view, term)):
        created_ns = replaced_ns - 1  # A promotion's clock step has the new key's time, and only later steps count.
    # A promotion by an older release leaves this record behind, so the role is checked, too.
    received_ns = read_fixed(view, RECEIVED_TIME_KEY, int)
    return min(created_ns, received_ns) if received_ns and read_role(view).is_secondary else created_ns


def _replaced_ns(view: StateView, term: int) -> int:
    """Return when the next key term began, or `UNBOUNDED_NS`."""
    later = (each.install_time_ns for number, each in view.barrier.keyring.terms.items() if number > term)
    return min(later, default=UNBOUNDED_NS)


def earlier_until_ns(view: StateView, active: int) -> int:
    """Return when the batch tokens of all key terms below `active` end at the latest; 0 if none is accepted."""
    earlier = (term for term in view.barrier.keyring.terms if term < active)
    return max(map(partial(accepted_until_ns, view), earlier), default=0)


def note_issued(view: StateView, created_ns: int, expires_ns: int) -> None:
    """Raise a key's bound, if necessary, so that it covers a new token. An `expires_ns` of 0 means never.

    The key is the one with which the barrier encrypts. While a rotation is being committed, that is still the earlier key.
    """
    bounds = read_bounds(view)
    keyring = view.barrier.keyring
    key_id = _id_of(keyring.terms[keyring.active])
    expires_ns = expires_ns or UNBOUNDED_NS
    # Without the record, `open_term` is 0, and nothing is stored. `assume_issued` later gives all keys an estimate.
    if bounds.open_term and expires_ns > bounds.until_ns.get(key_id, 0):
        step_ns = max(STEP_NS_MIN, (expires_ns - created_ns) // STEPS_PER_TTL)
        _store(view, bounds.open_term, bounds.until_ns | {key_id: expires_ns + step_ns})


def start_bounds(view: StateView) -> None:
    """Record that a new cluster has issued no tokens."""
    _store(view, view.barrier.keyring.active, {})


def close_earlier_terms(view: StateView, keyring: Keyring) -> None:
    """Let the bounds of the earlier terms apply, after a keyring has got a new term.

    Nothing changes if a term lies between `open_term` and the new one. An older release has added that term, so its bound
    is unknown until `assume_issued`.
    """
    bounds = read_bounds(view)
    if bounds.open_term and not any(bounds.open_term < term < keyring.active for term in keyring.terms):
        _store(view, keyring.active, bounds.until_ns)


def assume_issued(view: StateView, keyring: Keyring, until_ns: int) -> None:
    """Give a bound to the terms that an older release may have used."""
    bounds = read_bounds(view)
    unknown = (_id_of(key) for term, key in keyring.terms.items() if term >= bounds.open_term)
    assumed = {key_id: max(until_ns, bounds.until_ns.get(key_id, 0)) for key_id in unknown}
    _store(view, keyring.active, bounds.until_ns | assumed)


def revoke_batch_tokens(view: StateView, new_key_term: int) -> None:
    """Reject the batch tokens of all earlier key terms, and those of imports."""
    tokens = view.root.area(AREA_TOKENS)
    tokens.put(BATCH_TERM_MIN, new_key_term.to_bytes(4))
    tokens.delete(IMPORTED_KEYS)


def keep_in_restore(live: StateView, restored: StateView) -> None:
    """Give a backup's state the live revocations and bounds. Its own bounds count only for keys that are unknown here.

    Raises:
        Corrupt: a record is damaged; what was possible before reading it is done.
    """
    keyring = restored.barrier.keyring
    close_earlier_terms(restored, keyring)
    before = term_min(restored)
    # Revocations. A full rotation (`operator rotate -all`) revokes the terms below `full_term`. The keyring shows that, so
    # it comes first: it is then kept even if the live records are damaged.
    if live.barrier.keyring.full_term > before:
        revoke_batch_tokens(restored, live.barrier.keyring.full_term)
    if is_revoked := term_min(live) > before:
        revoke_batch_tokens(restored, term_min(live))  # New tokens stay valid: a restore adds a higher key term.
    # Bounds. After a later revocation, the backup's own bounds do not count at all.
    bounds = read_bounds(live)
    known = set(map(_id_of, live.barrier.keyring.terms.values()))
    if bounds.open_term:
        saved = {} if is_revoked else read_bounds(restored).until_ns
        foreign = {key_id: until_ns for key_id, until_ns in saved.items() if key_id not in known}
        # If the live state has terms whose bounds are still unknown, its `open_term` stays, so that they get an estimate.
        _store(restored, keyring.active if has_all_bounds(live) else bounds.open_term, foreign | bounds.until_ns)
    # The keys of imports. A restore must not bring back those that were deleted.
    tokens = restored.area(AREA_TOKENS)
    if (imported := live.area(AREA_TOKENS).get(IMPORTED_KEYS)) is None:
        tokens.delete(IMPORTED_KEYS)
    elif tokens.get(IMPORTED_KEYS) not in (None, imported):  # The live ones include all that were not deleted.
        tokens.put(IMPORTED_KEYS, imported)


def ended_so_far(view: StateView) -> Ended | None:
    """Return the record `ENDED_KEY` with the revocations of this state; None without any."""
    earlier = ended_here(view)
    lowest = term_min(view)
    terms = view.barrier.keyring.terms
    key_ids = {*earlier.key_ids, *(_id_of(key) for term, key in terms.items() if term < lowest)}
    # The last revocation began the term `lowest`, and ended all keys that were imported until then.
    revoked_ns = max((key.install_time_ns for term, key in terms.items() if term <= lowest), default=0)
    return Ended(tuple(sorted(key_ids)), max(earlier.imports_ns, revoked_ns)) if key_ids else None


def ended_here(view: StateView) -> Ended:
    """Return this cluster's record `ENDED_KEY`, or an empty one."""
    return read_fixed(view, ENDED_KEY, Ended) or _NONE_ENDED


def term_min(view: StateView) -> int:
    """Return the lowest key term that is not revoked; 0 if there has been no revocation."""
    return int.from_bytes(view.root.area(AREA_TOKENS).recall(BATCH_TERM_MIN, bytes) or b"")


def has_all_bounds(view: StateView) -> bool:
    return read_bounds(view).open_term >= view.barrier.keyring.active


def read_bounds(view: StateView) -> Bounds:
    return view.root.area(AREA_CLUSTER).recall(BOUNDS, Bounds) or _UNKNOWN


def _store(view: StateView, open_term: int, until_ns: dict[bytes, int]) -> None:
    # A bound that seems to have passed is not removed, so that a wrong clock does no lasting harm. The record thus grows
    # with each key, but more slowly than the keyring. `UNBOUNDED_NS` is never stored: it means that no bound applies yet.
    finite = {key_id: min(each_ns, UNBOUNDED_NS - 1) for key_id, each_ns in until_ns.items()}
    view.root.area(AREA_CLUSTER).put(BOUNDS, Bounds(open_term, finite))


def _id_of(key: DataKey) -> bytes:
    return blake2b(key.key, digest_size=16, person=b"conclave.batch").digest()

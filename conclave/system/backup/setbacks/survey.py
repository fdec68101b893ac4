"""What a restore or a failback sets back: the differences between the live state and a snapshot.

A *setback* is a change that is undone, such as the revocation of a token (`report.py`). In a *failback*, an old
primary becomes a secondary of the new one, and loses its unreplicated writes.

The *copy* is the snapshot's state in a temporary, writable store, and `restored` is a view of it. The survey also
prepares the copy: it adds newer credentials (`kept_credentials.py`), and jobs that revoke the leases which the restore
*drops*, because only the live state has them (`dropped_leases.py`). In names, `now` and `new` refer to the live state,
`then` and `old` to the copy.

Every differing record is counted (`records.py`), so an empty report means equal states. Tokens and leases are compared here.
A restore is also the way out of a damaged state, so a part that cannot be compared is named, and stops nothing: `tolerating`
turns its error into a line of the report.

A *walk* is a generator that yields None after each short step, so that requests can run. It yields a mount to have
that mount's engine imported before it continues (`walks.py`). During a dry run, live records may come and go
between two steps.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain
from typing import Final

from msgspec import structs

from conclave.cluster.health import Check
from conclave.core.leases.disabled_mounts import mount_of
from conclave.core.leases.jobs import AREA_JOBS, FAILING, JobKind, Jobs
from conclave.core.leases.secret_leases import AREA_PENDING_LEASES, opened, pending_in
from conclave.core.leases.store import LeaseKind, LeaseRecord, leases_of
from conclave.core.local_node import LocalNode
from conclave.core.routing.namespaces import Namespace
from conclave.core.seal.batch_keys import BATCH_TERM_MIN, BOUNDS, keep_in_restore, term_min
from conclave.core.seal.namespace_seals import succeeds
from conclave.core.seal.reencryption import REENCRYPTION_KEY
from conclave.core.seal.rotation import ENCRYPTION_COUNT
from conclave.core.state.clock import NOTIFIED, RESTORED, last_restore
from conclave.core.state.local_records import AUTOPILOT_RULES, LocalKeys
from conclave.core.state.loss import read_loss
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.role import ROLE_KEY
from conclave.core.state.view import AREA_CLUSTER, AREA_LEASES, AREA_TOKENS, StateView
from conclave.core.tokens.imported import BATCH_KEYS, BatchKeys
from conclave.core.tokens.store import REVOKED_PREFIXES, TokenRecord, Tokens
from conclave.sdk.engine.restores import Loss
from conclave.storage.errors import Corrupt, StorageError
from conclave.storage.state.event_rows import EVENT_TABLE
from conclave.storage.state.scratch import no_space
from conclave.system.backup.archive_settings import BREAKS_MAX, read_archives, read_breaks
from conclave.system.backup.dropped_leases import DroppedLeases, paths_below, with_key
from conclave.system.backup.opening import StateCopy
from conclave.system.backup.setbacks.audit import compare_devices
from conclave.system.backup.setbacks.differences import Differences
from conclave.system.backup.setbacks.kept_credentials import keep_credentials, update_copies
from conclave.system.backup.setbacks.records import RecordSurvey
from conclave.system.backup.setbacks.report import CERTAIN, CONTINUED, DIVERGED, Kind, Setbacks
from conclave.system.backup.setbacks.walks import Steps, all_namespaces, tolerating, walk

STEP_TOKENS: Final = 64
ADVICE: Final = "To get back a secret or a mount without setting back anything else, use `conclave recover`."


async def find_setbacks(
    node: LocalNode, copy: StateCopy | None, *, is_failback: bool = False, token: str = ""
) -> Setbacks:
    """Compare the committed state with a snapshot. The copy gets newer credentials, and the pending revocations.

    Args:
        copy: None if the snapshot has other keys, so that nothing of the live state stays.
        is_failback: plan no revocations, because a secondary runs none.
        token: that of the client, in the root namespace.

    Raises:
        Sealed: this node was sealed meanwhile.
        Full: the copy cannot be written.
    """
    live = node.reading()
    restored = copy.view() if copy else None
    sentences = _sentences(live, copy) if copy and not is_failback else CERTAIN
    advice = [ADVICE] if copy and sentences is CERTAIN else []
    setbacks = Setbacks(sentences, advice)
    _note_archives(live, setbacks, are_dropped=copy is None)
    # A restore keeps revoked batch tokens revoked, and keeps the newer credentials. A failback keeps neither, nor does a
    # snapshot with other keys. `restored` is None exactly if `copy` is.
    if copy is None or restored is None or is_failback:
        _note_lost_rotations(live, restored, setbacks)
    else:
        with no_space(), contextlib.suppress(Corrupt):  # A damaged record is named below.
            keep_in_restore(live, restored)
        # The wording also tells the case. With `CONTINUED`, the snapshot has every write of the live state.
        if sentences is not CONTINUED:
            _note_newer_snapshot(node, live, copy, setbacks)
            await _keep_credentials(node, live, copy, setbacks)
    if node.store.gate.fault:
        setbacks.add(Kind.NOT_COMPARED, "the whole state (corrupt)")
        return setbacks
    if token and restored is not None:
        await walk(node, tolerating(setbacks, "your token", _own_token(live, restored, token, setbacks)))
    await _compare_records(node, live, copy, setbacks)  # first, because revocations change the copy
    if sentences is CONTINUED:  # The leases that the snapshot lacks were revoked already.
        return setbacks
    steps = _Survey(live, restored, setbacks, is_failback=is_failback).steps()
    settle = copy.scratch.settle if copy else None  # This frees the memory that the writes to the copy take.
    with no_space():  # It turns an error of the copy's disk into `Full`.
        await walk(node, tolerating(setbacks, "the list of namespaces", steps), on_pause=settle)
    return setbacks


def _note_archives(live: StateView, setbacks: Setbacks, *, are_dropped: bool) -> None:
    """Name the archives whose settings are lost: all if they are corrupt, or if nothing of the live state stays."""
    try:
        names = read_archives(live)
    except Corrupt:
        setbacks.add(Kind.ARCHIVES, "all (corrupt)")
        return
    if are_dropped:
        for name in names:
            setbacks.add(Kind.ARCHIVES, name)


def _note_lost_rotations(live: StateView, restored: StateView | None, setbacks: Setbacks) -> None:
    """Name the rotations to repeat. They are lost in a failback, and with a snapshot that has other keys."""
    with no_space(), contextlib.suppress(Corrupt):  # The comparison of records names a damaged one.
        # `term_min` is the lowest key term whose batch tokens are not revoked; 0 if none were ever revoked.
        if term_min(live) > (term_min(restored) if restored else 0):
            setbacks.add(Kind.BATCH_TOKENS, "operator rotate -revoke-batch-tokens")
    if _fully_rotated_ns(live) > (_fully_rotated_ns(restored) if restored else 0):
        setbacks.add(Kind.KEYS, "operator rotate -all")


def _note_newer_snapshot(node: LocalNode, live: StateView, copy: StateCopy, setbacks: Setbacks) -> None:
    """Note whether the snapshot may have writes that the live state lacks."""
    is_behind = copy.index > node.store.overlay.applied_index or bool(node.health.message(Check.LOST_WRITES))
    with contextlib.suppress(Corrupt):
        setbacks.may_be_newer = is_behind or copy.time_ns < last_restore(live).time_ns


async def _keep_credentials(node: LocalNode, live: StateView, copy: StateCopy, setbacks: Setbacks) -> None:
    with no_space():
        keeping = keep_credentials(live, copy.view(), setbacks)
        await walk(node, tolerating(setbacks, "rotated credentials", keeping), copy.scratch.settle)


def _sentences(live: StateView, copy: StateCopy) -> Mapping[Kind | Loss, str]:
    """Choose the wording of the report (`report.py`).

    A snapshot is usually older than the live state. But a cluster that has started on old disks lacks writes that its archive
    has. A backup from that archive may then continue the live state, or the two may have diverged.
    """
    with contextlib.suppress(Corrupt):
        if (loss := read_loss(live)).lacks:  # by archive, the writes that the live state lacks
            is_later = loss.may_be_continued_by(copy.time_ns, last_restore(live).time_ns)
            # Whether each of these archives has the last entry that the live state has served.
            is_archived = all(it.shared_ns == loss.served_until_ns for it in loss.lacks.values())
            if is_later and is_archived and _share_history(live, copy.view(), loss.served_until_ns):
                return CONTINUED
            return DIVERGED
    return CERTAIN


def _share_history(one: StateView, other: StateView, until_ns: int) -> bool:
    """Tell whether two states of a cluster come from one log up to a time, and neither has gone back alone.

    Their histories part at a restore, a take-over, or a break that only one log has. A *break* is the time without entries
    around a change of the Raft term (`archiving/history.py`). Only the last `BREAKS_MAX` are stored, so a state with that
    many may have forgotten the one that differs.
    """

    def marks(view: StateView) -> object:
        # A take-over gives up the archived writes until `abandoned_ns`.
        abandoned = {name: it.abandoned_ns for name, it in read_archives(view).items()}
        breaks = {(start_ns, end_ns) for start_ns, end_ns in read_breaks(view).items() if start_ns < until_ns}
        return last_restore(view).time_ns, abandoned, breaks

    return marks(one) == marks(other) and all(len(read_breaks(it)) < BREAKS_MAX for it in (one, other))


def _fully_rotated_ns(view: StateView) -> int:
    return max((it.install_time_ns for it in view.barrier.keyring.epochs if it.is_full), default=0)


def _own_token(live: StateView, restored: StateView, token: str, setbacks: Setbacks) -> Steps:
    """Report the client's own token if it is valid now, but would not be after the restore."""
    now = Tokens(live).lookup(token)
    then = Tokens(restored).find_unchecked(token)
    # `valid_until_ns` also considers the token's ancestors. `ignores_steps` leaves out the recorded jumps of the wall clock.
    if now and not (then and live.now_ns < Tokens(restored).valid_until_ns(then, ignores_steps=True)):
        setbacks.add(Kind.OWN_TOKEN, now.display_name)
    yield None


async def _compare_records(node: LocalNode, live: StateView, copy: StateCopy | None, setbacks: Setbacks) -> None:
    store = node.store
    part = "the records"
    try:
        await store.flush_up_to(store.overlay.applied_index)
        is_ignored = _ignored(live, setbacks.kept_keys)
        reader = store.overlay.open_reader()
    except StorageError:
        setbacks.add(Kind.NOT_COMPARED, part)
        return
    with contextlib.closing(reader):
        differences = Differences(reader, live.barrier, copy, is_ignored)
        survey = RecordSurvey(live, copy.view() if copy else None, differences, setbacks)
        await walk(node, tolerating(setbacks, part, survey.steps()))


def _ignored(live: StateView, kept_keys: set[bytes]) -> Callable[[bytes], bool]:
    """Return a test for the records whose differences are no setbacks.

    These are the records that keep their live values, and those that every restore or failback rewrites or drops.
    """
    local_keys = LocalKeys(live.barrier)
    key_of = live.area(AREA_CLUSTER).directory.key_of
    changed_keys = set(map(key_of, (RESTORED, NOTIFIED, ENCRYPTION_COUNT, BOUNDS))) | {REENCRYPTION_KEY} | kept_keys
    # Autopilot's rules are a local record, but a restore keeps them only in a replicated cluster; see `own_records`.
    is_replicated = bool(live.transaction.get(ROLE_KEY))
    restored_local_key = None if is_replicated else key_of(AUTOPILOT_RULES)

    def is_ignored(key: bytes) -> bool:
        if key in local_keys and key != restored_local_key:
            return True
        return key in changed_keys or key.startswith(EVENT_TABLE)

    return is_ignored


class _Survey:
    """One comparison of the tokens and leases of two root namespaces, with all below them."""

    def __init__(self, live: StateView, restored: StateView | None, setbacks: Setbacks, *, is_failback: bool) -> None:
        self._live = live
        self._restored = restored
        self._setbacks = setbacks
        self._is_failback = is_failback
        self._dropped = DroppedLeases(restored) if restored and not is_failback else None
        self._tolerating = partial(tolerating, setbacks)

    def steps(self) -> Steps:
        live = self._live
        restored = self._restored
        # `with_key` opens a namespace of the copy with the key that this node holds now, even if it was sealed back then.
        if restored is not None:
            yield from self._tolerating("sys/audit/", compare_devices(live, restored, self._setbacks))
            for namespace in all_namespaces(restored):
                yield from self._tolerating(f"{namespace.path}auth/token/", self._tokens(with_key(restored, namespace)))
        for namespace in all_namespaces(live):
            view = live.within(namespace)
            if self._is_rekey_lost(namespace):
                self._setbacks.add(Kind.KEYS, f"operator rekey -namespace={namespace.path}")
            if view.is_sealed:
                self._setbacks.add(Kind.NOT_COMPARED, f"{namespace.path} (sealed)")
                continue
            yield from self._tolerating(f"{namespace.path}sys/leases/", self._leases(view))
        yield from self._tolerating("pending leases", self._pending_leases())
        if restored is not None and not self._is_failback:
            for namespace in all_namespaces(restored):
                view = with_key(restored, namespace)
                # Dropped leases may be revoked through copies of their mounts. `update_copies` gives those the newer logins.
                steps = chain(update_copies(view), self._returning_leases(view))
                yield from self._tolerating(f"{view.namespace.path}sys/leases/", steps)

    def _is_rekey_lost(self, namespace: Namespace) -> bool:
        """Tell whether a failback brings back an earlier seal of a live namespace."""
        if not (self._restored and self._is_failback and namespace.seal):
            return False
        then = self._restored.namespaces.get(namespace.id)
        if not (then and then.seal):
            return False
        # True if the snapshot's seal is a predecessor of the live one.
        return succeeds(namespace.seal, then.seal)

    def _tokens(self, restored: StateView) -> Iterator[None]:
        """Name the tokens of one namespace that are no longer valid in the live state, and that the snapshot revives."""
        live = self._live.within(restored.namespace)
        then = restored.area(AREA_TOKENS)
        now = live.area(AREA_TOKENS)
        cursor = b""
        imported = then.get(BATCH_KEYS, BatchKeys)
        # The keys of imported batch tokens were deleted, and return. Only a failback does that: see `keep_in_restore`.
        if imported and imported.expires_ns > restored.now_ns and not now.exists(BATCH_KEYS):
            self._setbacks.add(Kind.BATCH_TOKENS, f"delete auth/token/{BATCH_KEYS}")
        # A token with equal records in both states is usually skipped. But the children of a revoked token, and the tokens
        # of a revoked prefix, are deleted only later. While such a deletion is pending, every token must be examined.
        # `ending/` lists the tokens that wait for it, and `REVOKED_PREFIXES` the prefixes, here or in a namespace above.
        lineage = filter(None, map(live.of, (*live.namespace.ancestors, live.namespace.id)))
        is_clearing = any(
            each.area(AREA_TOKENS).exists(mark) for each in lineage for mark in ("ending/", REVOKED_PREFIXES)
        )
        while keys := then.directory.keys_in(then.directory.id, cursor, limit=STEP_TOKENS):
            cursor = keys[-1] + b"\0"  # the lowest key after the last one
            for key in keys:
                if not is_clearing and restored.transaction.get(key) == live.transaction.get(key):
                    continue
                name = then.directory.name_under(key)
                if name is None or name.endswith("/") or name in (REVOKED_PREFIXES, BATCH_KEYS, BATCH_TERM_MIN):
                    continue  # It is not the record of a token.
                old = then.get(name, TokenRecord)
                new = now.get(name, TokenRecord)
                is_valid_now = new and restored.now_ns < Tokens(live).valid_until_ns(new, ignores_steps=True)
                # A token is beyond revival if it is invalid in the copy, too, whatever the jumps of the wall clock.
                if old and not is_valid_now and not Tokens(restored).is_beyond_revival(old):
                    self._setbacks.add(Kind.REVOKED_TOKENS, old.accessor)
            yield None

    def _leases(self, view: StateView) -> Steps:
        """Drop the live leases of secrets that the snapshot lacks, and name those whose renewal it lacks."""
        now = leases_of(view)
        then = leases_of(with_key(self._restored, view.namespace)) if self._restored else None
        # The leases of tokens lie below `auth/`.
        for lease_id in paths_below(view.area(AREA_LEASES), skipped="auth/"):
            lease = now.lookup(lease_id)
            old = then.lookup(lease_id) if then else None
            if lease is not None and lease.kind is LeaseKind.SECRET:
                if old is None:
                    # `settles_ns` is the time until which the secret may still be in creation. This one is complete.
                    yield from self._drop(structs.replace(lease, settles_ns=0))
                elif old.expires_ns < lease.expires_ns:
                    self._setbacks.add(Kind.RENEWED_LEASES, view.namespace.path + lease.id)
            yield None

    def _returning_leases(self, restored: StateView) -> Steps:
        """Name the unexpired leases that only the snapshot has, if their secrets may be in an external system."""
        now = self._live.within(restored.namespace).area(AREA_LEASES)
        then = leases_of(restored)
        if restored.is_sealed:
            return
        for lease_id in paths_below(restored.area(AREA_LEASES), skipped="auth/"):
            lease = None if now.exists(lease_id) else then.lookup(lease_id)
            if lease and restored.now_ns < lease.expires_ns:
                yield from self._returning_lease(restored, lease)
            yield None

    def _returning_lease(self, restored: StateView, lease: LeaseRecord) -> Steps:
        mount = mount_of(restored, lease.mount_uuid)
        if mount is None:
            return
        yield mount
        engine = restored.engine_of(mount)
        if engine is None or engine.calls_outside:
            self._setbacks.add(Kind.RETURNING_LEASES, restored.namespace.path + lease.id)

    def _pending_leases(self) -> Steps:
        """Drop the leases of running and failed requests, and those that an earlier restore has dropped.

        Such a lease is *pending*: no client has it, but its account may exist (`core/leases/secret_leases.py`).
        """
        pending = self._live.area(AREA_PENDING_LEASES)
        jobs = Jobs(self._live)
        running = (pending.get(name, LeaseRecord) for name in paths_below(pending))
        # The lease of a failed request is in the job that rolls it back. The `FAILING` directories only point to other jobs.
        planned = (jobs.at(path) for path in paths_below(self._live.area(AREA_JOBS), skipped=FAILING))
        failed = (pending_in(job) if job and job.kind is JobKind.PENDING else None for job in planned)
        for lease in chain(running, failed):
            if lease is not None and not self._comes_back(lease):
                owner = view_of_mount(self._live, lease.mount_uuid)
                if not owner.is_sealed:
                    yield from self._drop(opened(owner, lease))
            yield None

    # Whether the snapshot has this pending lease as an ordinary one.
    def _comes_back(self, lease: LeaseRecord) -> bool:
        owner = self._restored and self._restored.view_of_id(lease.id)
        return owner is not None and owner.area(AREA_LEASES).exists(lease.id)

    def _drop(self, lease: LeaseRecord) -> Steps:
        """Name a lease that the snapshot lacks. If it is needed and possible, add the lease's revocation to the copy."""
        owner = view_of_mount(self._live, lease.mount_uuid)
        kind = Kind.UNREVOKED_LEASES
        mount = mount_of(owner, lease.mount_uuid)
        if mount is not None and self._dropped is not None and not owner.is_sealed:
            yield mount
            engine = owner.engine_of(mount)
            # Without an engine, this node lacks the plugin. Another leader may have it, and can then revoke the lease.
            if engine is None or engine.calls_outside:
                yield from self._dropped.add(owner, mount, lease)
                kind = Kind.DROPPED_LEASES
        self._setbacks.add(kind, owner.namespace.path + lease.id)

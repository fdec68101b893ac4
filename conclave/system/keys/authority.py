"""Replaces the cluster's *authority*: the CA that signs the certificates with which members connect to each other.

A replacement is due on request, and after a full rotation. Such a rotation is to replace all older keys, and records that
as a *full epoch* in the keyring (`storage/barrier/keyring.py`).

A replacement has two steps (`cluster/membership/authority.py`): first the members trust both authorities, then only the new
one. The active node commits each step. An unsealed member *follows* a step when it finds the step in its own state, and then
reports the step's serial number. `has_votes` is true with Raft, and false on an external store, where nodes need no quorum.

A member that has not followed is locked out once the old authority is dropped. So these rules must hold first:

* The running voters that have followed are a quorum.
* Every other running member has followed, or is sealed and has the new key in its log: it follows when it is unsealed.
* Sealed and unreachable members have had `PATIENCE_SECONDS`.
"""

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from conclave.cluster.errors import ClusterError
from conclave.cluster.membership.authority import Authority
from conclave.cluster.membership.roster import ANNOUNCED_SECONDS_MAX
from conclave.cluster.replica import Peer
from conclave.core.node.vault import Vault
from conclave.core.scope import Scope
from conclave.core.seal.authority import REPLACEMENT_KEY, Replacement, change_replacement, read_replacement
from conclave.core.seal.member_secrets import read_secret, store_secret, wrap_secrets
from conclave.core.state.local_records import AUTHORITY_KEY
from conclave.core.state.view import AREA_CLUSTER, StateView, area_id
from conclave.sdk.errors import RequestError
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import StorageError

log = logging.getLogger(__name__)

PATIENCE_SECONDS: Final = 10.0
"""Enough for a member that is restarting, joining, or fetching the root key."""
ROUND_SECONDS: Final = 0.25
"""Between two looks at the members, during a replacement."""

AWAITED: Final = "the cluster's new authority waits for {names}; start and unseal each, or remove it"
LEFT_BEHIND: Final = (
    "{name} was sealed or unreachable while the cluster's authority was replaced. Start and unseal it. If it then stays "
    "unhealthy, it must join again: stop it, run `conclave operator raft remove-peer {name}`, and join it with an empty "
    "data directory"
)


class AuthorityStatus(Struct, frozen=True):
    """The progress of the replacement.

    Attributes:
        install_time_ns: 0 if the authority was never replaced.
        awaited: the node ids of the members that have not completed the current step.
        left_behind: those that missed the end, and have neither followed nor been removed.
    """

    is_done: bool
    install_time_ns: int
    awaited: tuple[str, ...]
    left_behind: tuple[str, ...]

    @property
    def warnings(self) -> list[str]:
        """What an operator can do."""
        if self.awaited:
            return [AWAITED.format(names=", ".join(self.awaited))]
        return [LEFT_BEHIND.format(name=name) for name in self.left_behind]


def authority_status(vault: Vault) -> AuthorityStatus:
    """Return what is left of the replacement; on any unsealed node."""
    replacement = read_replacement(vault.reading())
    authority = _authority(vault, vault.reading())
    behind = _behind(vault.membership.peers(), authority)
    is_running = replacement.is_running or bool(authority.replaced)
    return AuthorityStatus(
        is_done=not is_running and not _is_due(vault, replacement),
        install_time_ns=replacement.install_time_ns,
        awaited=tuple(peer.node_id for peer in behind) if is_running else (),
        left_behind=tuple(peer.node_id for peer in behind if peer.raft_id in replacement.left_behind),
    )


async def follow_authority(vault: Vault, scope: Scope) -> None:
    """Tell this node's replica of each step, so that it renews its certificate and reports the step's serial number."""
    barrier = vault.serving_keys().barrier
    changed = _changes(vault, scope, barrier.child_key(area_id(barrier, AREA_CLUSTER), AUTHORITY_KEY.encode()))
    while True:
        changed.clear()
        with contextlib.suppress(StorageError, RequestError):  # `health` reports it, or the state is being replaced.
            if _authority(vault, vault.reading()).serial:  # It is 0 until the first replacement.
                # The replica is about to store a certificate of the new authority. After a crash, the state must have the key
                # that can renew that certificate. So the state goes to the disk first.
                await vault.store.flush_up_to(vault.store.overlay.applied_index)
        vault.membership.authority_changed()
        await changed.wait()


async def replace_authority(vault: Vault, scope: Scope, *, has_votes: bool) -> None:
    """Commit the steps whenever a replacement is due or unfinished."""
    changed = _changes(vault, scope, KEYRING_KEY, REPLACEMENT_KEY)
    while True:
        changed.clear()
        steps = _Steps(vault, scope, has_votes=has_votes)
        with contextlib.suppress(StorageError):  # `health` reports a corrupt state, and its repair restarts this job.
            while not authority_status(vault).is_done:
                try:
                    await steps.take_next()
                except (ClusterError, RequestError) as error:
                    log.debug("cannot replace the cluster's authority yet", extra={"reason": str(error)})
                await asyncio.sleep(ROUND_SECONDS)
        await changed.wait()


class _Steps:
    """The active node's part in one replacement."""

    def __init__(self, vault: Vault, scope: Scope, *, has_votes: bool) -> None:
        self._vault = vault
        self._scope = scope
        self._has_votes = has_votes
        # `_note_key` sets these three.
        self._fingerprint = b""  # of the new key
        self._seen_at = 0.0  # when this node first saw that key
        self._seen_index = 0  # its applied index then; a log that reaches this index has the key

    async def take_next(self) -> None:
        """Commit the next step, if the members are ready for it."""
        vault = self._vault
        replacement = read_replacement(vault.reading())
        authority = _authority(vault, vault.reading())
        # The stored state decides what comes next. All but the first row wait until the members are ready:
        #
        #   a replacement is due                    the first step
        #   old authorities are still trusted       the second step
        #   otherwise                               `_finish` records the end
        #
        # A replacement can begin during another one. `is_replaceable` is false if too many old authorities are still trusted.
        # The second step then comes first.
        if _is_due(vault, replacement) and authority.is_replaceable:
            # The first step: a new authority signs, and the old one is still trusted.
            new = vault.membership.next_authority(authority.encode())
            fields = {"epoch": _full_epoch(vault), "install_time_ns": vault.store.now_ns(), "left_behind": ()}
            await self._commit(authority, new, is_running=True, is_requested=False, **fields)
            return
        now = asyncio.get_running_loop().time()
        self._note_key(authority, now)
        if not self._are_ready(authority, now):
            return
        # `replaced` has the old authorities that are still trusted. The second step drops them.
        if authority.replaced:
            await self._commit(authority, authority.without_replaced().encode(), is_running=True)
        else:
            await self._finish(authority)

    def _note_key(self, authority: Authority, now: float) -> None:
        if authority.fingerprint != self._fingerprint:
            self._fingerprint = authority.fingerprint
            self._seen_at = now
            self._seen_index = self._vault.store.overlay.applied_index

    def _are_ready(self, authority: Authority, now: float) -> bool:
        """Tell whether the rules in the module's docstring hold."""
        vault = self._vault
        peers = vault.membership.peers()
        behind = _behind(peers, authority)
        if vault.admitting:  # A node is joining right now, and that must not overlap with a step.
            return False
        if behind and now - self._seen_at < PATIENCE_SECONDS:
            return False
        # On an external store, a sealed member gets the new key from the store, so its own index does not matter.
        needed_index = self._seen_index if self._has_votes else 0
        if not all(may_be_left(peer, needed_index) for peer in behind):
            return False
        # Only the second step locks members out, so `_finish` needs no check of the quorum.
        drops_old_authority = bool(authority.replaced)
        if self._has_votes and drops_old_authority:
            return keeps_quorum(peers, authority.serial)
        return True

    async def _finish(self, authority: Authority) -> None:
        peers = self._vault.membership.peers() if self._has_votes else ()  # On a store, no node needs to join.
        behind = _behind(peers, authority)
        if await self._commit(authority, None, is_running=False, left_behind=tuple(peer.raft_id for peer in behind)):
            log.info("replaced the cluster's authority")
            for peer in behind:
                log.warning("a member was left behind", extra={"reason": LEFT_BEHIND.format(name=peer.node_id)})

    async def _commit(self, before: Authority, after: bytes | None, **fields: object) -> bool:
        """Store the authority `after`, unless it is None, and change these fields of the `Replacement`.

        Nothing is written if the stored authority is no longer `before`. Return False if a write was not committed.
        """

        def step(view: StateView) -> None:
            if _authority(self._vault, view) != before:  # An earlier attempt may still be committed.
                return
            if after is not None:
                # An older release has stored secrets such as the authority's key without wrapping them with the root key
                # (`core/seal/member_secrets.py`). If the upgrade from it has ended just now, they are not wrapped yet.
                wrap_secrets(view, self._vault.serving_keys())
                store_secret(view, self._vault.serving_keys(), AUTHORITY_KEY, after)
            change_replacement(view, **fields)

        return await self._vault.commit(self._scope, step)


def may_be_left(peer: Peer, index: int) -> bool:
    """Tell whether a member is unreachable, or sealed with the log up to the new key's index."""
    if not _was_heard(peer, PATIENCE_SECONDS):
        return True
    may_be_sealed = peer.is_sealed is not False  # It is None until the member has reported it.
    return may_be_sealed and peer.last_index >= index


def keeps_quorum(peers: Sequence[Peer], serial: int) -> bool:
    """Tell whether the running voters at this step are a quorum, even if autopilot promotes learners that are behind."""
    ready = [peer for peer in peers if peer.authority_serial == serial and _was_heard(peer, ANNOUNCED_SECONDS_MAX)]
    ready_voters = [peer for peer in ready if peer.is_voter]
    unready_voters = [peer for peer in peers if peer not in ready and _is_or_may_become_voter(peer)]
    return len(ready_voters) > len(unready_voters)


def _is_or_may_become_voter(peer: Peer) -> bool:
    return peer.is_voter or (peer.may_vote and peer.keeps_up)


def _behind(peers: Sequence[Peer], authority: Authority) -> list[Peer]:
    """Return the members that have not followed the current step."""
    return [peer for peer in peers if peer.authority_serial != authority.serial]


def _was_heard(peer: Peer, seconds_max: float) -> bool:
    return peer.last_contact_seconds is not None and peer.last_contact_seconds <= seconds_max


def _is_due(vault: Vault, replacement: Replacement) -> bool:
    """Tell whether a replacement was requested, or a full epoch has begun since the last one."""
    if replacement.is_requested:
        return True
    epoch = _full_epoch(vault)
    return epoch is not None and epoch != replacement.epoch


def _full_epoch(vault: Vault) -> tuple[int, int] | None:
    """Return the key term and the time of the newest full epoch; None if there is none."""
    _, keyring = vault.serving_keys().stored_in(vault.store.reading())
    return max(((each.term, each.install_time_ns) for each in keyring.epochs if each.is_full), default=None)


def _authority(vault: Vault, view: StateView) -> Authority:
    return Authority.decode(read_secret(view, vault.serving_keys(), AUTHORITY_KEY) or b"")


def _changes(vault: Vault, scope: Scope, *keys: bytes) -> asyncio.Event:
    """Return an event that each committed write of these storage keys sets."""
    event = asyncio.Event()

    def on_write(_index: int, written_key: bytes) -> None:
        if written_key in keys:
            event.set()

    for key in keys:
        # A subscription covers all storage keys that share their first 16 bytes.
        unsubscribe = vault.store.overlay.subscribe(key[:16], on_write)
        scope.defer(unsubscribe)
    return event

"""Root key rotation: how a new root key takes effect, and how every unsealed member gets it.

The root key wraps the keyring, which has the key of each *key term*. An unsealed member holds the root key, but
no key shares. So it must get a new root key from the others, or an operator would have to unseal it again.

    hand over   the leader creates a root key, and sends it to the unsealed members over the cluster's connections
    commit      one entry: a keyring with a new key term, wrapped by the new root key, and the record that opens this key
    follow      a member that applies the entry without the key seals itself, fetches it from the others, and unseals again

Rules it enforces:

* Neither the log nor the state contains the new root key in a form that earlier keys open. Between members it is also wrapped
  by the current root key, so that a sealed member learns nothing.
* The entry and everything after it, including the response within the entry, are encrypted with the new key term.
* The entry is proposed only after another unsealed member has received the key, if any responds: otherwise the key could be
  lost with the leader.
* A member that requests the key later must prove that it has an earlier one, and that it has been unsealed without
  interruption since before the replacement. Otherwise, only the current key shares unseal it.
* A *full* rotation (`operator rotate -all`) assumes that the earlier root keys have leaked. So they prove nothing,
  and a member that has missed the hand-over needs the key shares, or its automatic seal.
* Earlier root keys remain in the state, wrapped by the current one, to open earlier snapshots of this cluster.
* The root key cannot be changed while a member runs a version without this protocol.

Source: Vault's pages "Key rotation" and "sys/rotate/root". See docs/internals/storage.md and
docs/internals/adr/0014-root-key-rotation.md.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from enum import IntEnum
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec import Struct

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.cluster.replica import NodeState, Peer
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.scope import Scope
from conclave.core.seal import rotation
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret, wrap_secrets
from conclave.core.seal.rotation import Depth
from conclave.core.state.local_records import ROOT_KEYS
from conclave.core.state.view import StateView
from conclave.sdk.engine import Response
from conclave.sdk.errors import Unavailable
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import KEY_BYTES, unwrap, wrap
from conclave.storage.barrier.seal import KEYRING_KEY, SEAL_CONFIG_KEY, SealConfig
from conclave.storage.errors import StorageError, WrongKey
from conclave.tasks import together
lazy from conclave.core.node.vault import Vault

log = logging.getLogger(__name__)

EARLIER_MAX: Final = 1000
"""Number of earlier root keys to keep, 34 bytes each. Older snapshots can only be restored with force."""
CHANGES_MAX: Final = 16
"""Number of changes for which the unsealed members are remembered. After more changes, a member needs the current key
shares."""
HAND_OVER_SECONDS_MAX: Final = 3.0
"""How long a member may take to accept a root key; a slower one fetches it later."""
FOLLOW_SECONDS_MAX: Final = 30.0
"""How long a member tries to fetch the root key. The sender of the entry is connected, so seconds are enough."""
FOLLOW_RETRY_SECONDS: Final = 0.1

OFFER_PURPOSE: Final = b"conclave root key for a member"
RESPONSE_PURPOSE: Final = b"conclave root keys for a member that asked"

CHANGING: Final = "the root key is being changed at this moment; try again"
NOT_ACCEPTED: Final = "no other unsealed node has accepted the new root key in time; nothing has changed, try again"
NO_PUBLIC_KEY: Final = (
    "the cluster has not stored the public key of its seal yet: "
    "seal the active node and unseal it with the current key shares, or create new ones"
)


type UnsealedMembers = tuple[tuple[int, int], ...]
"""Raft id and `Peer.unsealing` of the members that were unsealed at a certain time.

A member draws a new random `unsealing` each time that it is unsealed. So an unchanged one shows that nobody has
unsealed it since.
"""


class RootKeys(Struct, array_like=True, frozen=True):
    """The stored root keys. New fields go last, with defaults.

    Attributes:
        earlier: the previous ones, oldest first.
        unsealed: the members that were unsealed at the last change.
        unsealed_before: the same for the earlier changes, newest last.
        changed_ns: the time of the last change; 0 if an older program has made it.
    """

    earlier: tuple[bytes, ...] = ()
    unsealed: UnsealedMembers = ()
    unsealed_before: tuple[UnsealedMembers, ...] = ()
    changed_ns: int = 0

    def replaced(self, root_key: bytes, unsealed: UnsealedMembers, now_ns: int) -> RootKeys:
        """Return a copy with one more replaced root key, and the members unsealed at that time."""
        kept_changes = CHANGES_MAX - 1  # The new change takes the last place.
        return RootKeys(
            earlier=(*self.earlier, root_key)[-EARLIER_MAX:],
            unsealed=unsealed,
            unsealed_before=(*self.unsealed_before, self.unsealed)[-kept_changes:],
            changed_ns=now_ns,
        )

    def retired(self) -> RootKeys:
        """Return a copy without the lists of unsealed members, so that no earlier root key can fetch a later one."""
        return RootKeys(self.earlier, changed_ns=self.changed_ns)

    def unsealed_at(self, at: int) -> UnsealedMembers:
        """Return the members unsealed when the root key at this index of `earlier` was replaced; empty for old changes."""
        changes = (*self.unsealed_before, self.unsealed)
        # Both lists end with the last change, but `changes` may be shorter. So the position is counted from the end.
        ago = len(self.earlier) - at
        return changes[-ago] if ago <= len(changes) else ()


class Kind(IntEnum):
    """The kind of an RPC between members."""

    OFFER = 0  # "this is the next root key"
    FETCH = 1  # "send me the root keys after this one"


class Message(Struct, array_like=True, frozen=True):
    """An RPC from member to member. New fields go last, with defaults.

    Attributes:
        wrapped: for OFFER: the next root key, wrapped by the current one.
        name: for FETCH: a hash of the requester's root key (`_name`).
        unsealing: for FETCH: the requester's last unsealing, as in `Peer.unsealing`.
    """

    version: int
    kind: Kind
    wrapped: bytes = b""
    name: bytes = b""
    unsealing: int = 0


class Verdict(IntEnum):
    """The other member's decision."""

    DONE = 0
    NOT_NOW = 1  # it is sealed, has not applied the change itself, or does not know the sender's root key
    # The requester was sealed when its root key was replaced, or later; or that key is no longer accepted as a proof.
    REJECTED = 2


class Reply(Struct, array_like=True, frozen=True):
    """The response.

    Attributes:
        wrapped: for FETCH: all later root keys, wrapped by the requester's.
    """

    version: int
    verdict: Verdict
    wrapped: bytes = b""


VERSION: Final = 1
_message = msgspec.msgpack.Decoder(Message)
_reply = msgspec.msgpack.Decoder(Reply)
_root_keys = msgspec.msgpack.Decoder(tuple[bytes, ...])

RootKeyWriter = Callable[[StateView, bytes], None]
"""Writes the record that opens the new root key, in the same entry as the change."""
RootKeyStep = Callable[[RequestContext, bytes], Response]
"""The same within a request; returns the response."""


def earlier_root_keys(view: StateView, keys: Keys) -> tuple[bytes, ...]:
    """Return the previous root keys, oldest first."""
    return _known(view, keys).earlier


def root_key_changed_ns(view: StateView, keys: Keys) -> int:
    """Return when the root key, and with it the key of join proofs, was replaced; 0 if never, or by an older program."""
    return _known(view, keys).changed_ns


def retire_earlier_root_keys(view: StateView, keys: Keys) -> None:
    """Stop accepting earlier root keys as a member's proof, because a former secondary may have read them unwrapped."""
    if (known := _known(view, keys)).earlier:
        store_secret(view, keys, ROOT_KEYS, msgspec.msgpack.encode(known.retired()))


def _known(view: StateView, keys: Keys) -> RootKeys:
    encoded = read_secret(view, keys, ROOT_KEYS)
    return RootKeys() if encoded is None else msgspec.msgpack.decode(encoded, type=RootKeys)


class RootKeyRotation:
    """One node's part in a rotation: as the leader, as a member that receives a key, and as one that lacks it.

    Args:
        vault: the owner of the root key.
        node_id: this node.
        await_opening: waits for as long as entered key shares may still unseal this node.
    """

    def __init__(self, vault: Vault, node_id: str, await_opening: Callable[[], Awaitable[None]]) -> None:
        self._vault = vault
        self._await_opening = await_opening
        self._node_id = node_id
        self._is_changing = False
        self._following: asyncio.Task[None] | None = None

    def _others(self) -> list[Peer]:
        return [peer for peer in self._vault.membership.peers() if peer.node_id != self._node_id]

    # -- the leader --

    async def change(self, ctx: RequestContext, step: RootKeyStep, *, is_full: bool = False) -> Response:
        """Put a new root key and a new key term into effect; return the response of `step` after the commit.

        The entry also contains the response, for the node that has forwarded the request. `is_full` makes it a full rotation.

        Raises:
            InvalidRequest: a member does not support it.
            Unavailable: another change is in progress, or no other unsealed member accepted the key; nothing has changed.
            RequestError, NotLeader: as for `RequestContext.conclude`.
        """
        async with self._changing() as root_key:

            def replace(inner: RequestContext) -> Response:
                self._replace(inner.view, root_key, is_full=is_full)
                return step(inner, root_key)

            # `conclude` runs the request's last step in one transaction, and waits for its commit.
            return await ctx.conclude(lambda inner: replace(core_context(inner)))

    async def change_in_background(self, scope: Scope, write: RootKeyWriter) -> None:
        """Do the same as `change`, without a request.

        Raises:
            RequestError, ClusterError: the change was not committed, or its outcome is unknown.
        """
        async with self._changing() as root_key:

            def replace(view: StateView) -> None:
                self._replace(view, root_key)
                write(view, root_key)

            if not await self._vault.commit(scope, replace):
                raise NotLeader("leadership was lost during the change of the root key")

    @contextlib.asynccontextmanager
    async def _changing(self) -> AsyncIterator[bytes]:
        """Yield a new root key that the other members have received; the caller commits it."""
        if self._is_changing:
            raise Unavailable(CHANGING)
        self._is_changing = True
        keys = self._vault.serving_keys()
        root_key = os.urandom(KEY_BYTES)
        key_term = keys.barrier.keyring.active
        count = keys.barrier.encryption_count
        try:
            await self._hand_over(keys, root_key)
            yield root_key
            log.info("the root key was changed", extra={"key_term": keys.barrier.keyring.active})
        finally:
            # `_replace` puts the new key term into use before its entry is proposed. If the proposal then fails, no state
            # contains that term, so it must not encrypt anything. This runs in the same event loop iteration as the failure.
            self._take_newest()
            # Each switch of the key term restarts the count of encryptions. Back at the old term, its count must continue.
            if keys.barrier.keyring.active == key_term:
                keys.barrier.encryption_count = max(keys.barrier.encryption_count, count)
            self._is_changing = False

    def drop_proposed_keyring(self, scope: Scope) -> None:
        """Return to the committed keyring when this node no longer leads: its proposal may be lost."""
        scope.defer(self._take_newest)

    def _take_newest(self) -> None:
        """Use the newest proposed or committed keyring, after the leader's own proposals have failed."""
        if self._vault.keys is not None:
            self._vault.keys.refresh(self._vault.store)

    async def _hand_over(self, keys: Keys, root_key: bytes) -> None:
        """Send the next root key to every other unsealed member.

        Raises:
            Unavailable: no member has accepted the key, although an unsealed one keeps up with the log.
        """
        message = Message(VERSION, Kind.OFFER, wrap(keys.root_key, OFFER_PURPOSE, root_key))
        # `is_sealed` is None for a member that has not reported it yet.
        unsealed = [peer for peer in self._others() if peer.is_sealed is False]
        replies = await together(self._call(peer, message) for peer in unsealed)
        # One acceptance is enough. Without any, the change still proceeds if no unsealed member `keeps_up`, which means that
        # it was heard from recently, and its log is not far behind.
        is_accepted = False
        late = []
        for peer, reply in zip(unsealed, replies, strict=True):
            if reply is not None and reply.verdict is Verdict.DONE:
                is_accepted = True
            elif peer.keeps_up:
                late.append(peer)
        if late:
            log.warning(
                "members have not accepted the new root key in time",
                extra={"node_ids": [peer.node_id for peer in late]},
            )
        if late and not is_accepted:
            raise Unavailable(NOT_ACCEPTED)

    def _replace(self, view: StateView, root_key: bytes, *, is_full: bool = False) -> None:
        keys = self._vault.serving_keys()
        known = _known(view, keys)
        # An *epoch* is a series of key terms with a random key of its own. Each new root key starts one.
        depth = Depth.FULL_EPOCH if is_full else Depth.EPOCH
        previous_root_key = rotation.rotate(view, keys, root_key, depth=depth)
        unsealed = tuple(
            (peer.raft_id, peer.unsealing) for peer in self._vault.membership.peers() if peer.is_sealed is False
        )
        known = known.replaced(previous_root_key, unsealed, view.now_ns)
        # The *member secrets* are records that the root key wraps; `ROOT_KEYS` is one. Both calls wrap with the root key of
        # this transaction's keyring, so they must follow `rotate`.
        wrap_secrets(view, keys, known.earlier)
        store_secret(view, keys, ROOT_KEYS, msgspec.msgpack.encode(known.retired() if is_full else known))

    async def _call(self, peer: Peer, message: Message) -> Reply | None:
        """Return a member's reply; None if there is none."""
        try:
            body = msgspec.msgpack.encode(message)
            return _reply.decode(
                await self._vault.peers.call_member(peer.node_id, body, timeout_seconds=HAND_OVER_SECONDS_MAX)
            )
        except (ClusterError, msgspec.MsgspecError) as error:
            log.info(
                "cannot reach a member, or it did not respond", extra={"node_id": peer.node_id, "reason": str(error)}
            )
            return None

    # -- receiving messages --

    async def serve(self, body: bytes, requester: str) -> bytes:
        """Handle another member's offer of a root key, or its request for one."""
        try:
            message = _message.decode(body)
        except msgspec.MsgspecError as error:
            raise NotLeader(f"a message of {requester} has an unknown kind") from error
        keys = self._vault.keys
        reply = Reply(VERSION, Verdict.NOT_NOW)
        if keys is not None:
            reply = (
                self._serve_offer(keys, message)
                if message.kind is Kind.OFFER
                else self._serve_fetch(keys, message, requester)
            )
        return msgspec.msgpack.encode(reply)

    @staticmethod
    def _serve_offer(keys: Keys, message: Message) -> Reply:
        """Store a root key that is about to take effect. It has no meaning unless it later opens the keyring."""
        # `root_keys` has all root keys that this node trusts: the current one first, then the others in the order of their
        # arrival. `offer` adds one.
        for root_key in keys.root_keys:
            try:
                keys.offer(unwrap(root_key, OFFER_PURPOSE, message.wrapped))
            except WrongKey:
                continue
            return Reply(VERSION, Verdict.DONE)
        return Reply(VERSION, Verdict.NOT_NOW)

    def _serve_fetch(self, keys: Keys, message: Message, requester: str) -> Reply:
        """Return the root keys after the requester's."""
        vault = self._vault
        try:
            view = vault.view(keys, vault.store.reading())
            known = _known(view, keys)
            current_root_key, _ = keys.stored_in(view.transaction)
        except StorageError as error:
            vault.failure(error)
            return Reply(VERSION, Verdict.NOT_NOW)
        # The index of the requester's root key among the earlier ones.
        index = next((at for at, root_key in enumerate(known.earlier) if _name(root_key) == message.name), None)
        if index is None:
            return Reply(VERSION, Verdict.NOT_NOW)
        unsealed = known.unsealed_at(index)
        has_stayed_unsealed = any(
            (peer.raft_id, message.unsealing) in unsealed for peer in self._others() if peer.node_id == requester
        )
        if not has_stayed_unsealed:
            log.warning(
                "denied the root key to a member that has been sealed, or whose root key is no longer trusted",
                extra={"node_id": requester},
            )
            return Reply(VERSION, Verdict.REJECTED)
        later = msgspec.msgpack.encode((*known.earlier[index + 1 :], current_root_key))
        # Only a holder of that root key can open the reply, so the request needs no other proof of it.
        return Reply(VERSION, Verdict.DONE, wrap(known.earlier[index], RESPONSE_PURPOSE, later))

    # -- a member without the key --

    def keyring_changed(self) -> None:
        """Use the keyring that another node has rotated; fetch its root key if this node lacks it."""
        keys = self._vault.keys
        if keys is not None and not keys.refresh(self._vault.store):
            self.follow()

    def follow(self) -> None:
        """Seal this node, whose keys do not open the keyring of the state, and unseal it again with the help of a member."""
        vault = self._vault
        keys = vault.keys
        assert keys is not None, "only unsealed nodes need a newer root key"
        log.warning("the root key was changed and this node does not have the new one; sealing this node")
        vault.seal()
        self.stop_following()
        if self._others():
            self._following = vault.spawn(self._fetch_from_others(keys))

    def stop_following(self) -> None:
        """Stop fetching the root key: this node is unsealed by key shares, or must stay sealed."""
        if self._following is not None:
            self._following.cancel()
            self._following = None

    async def _fetch_from_others(self, keys: Keys) -> None:
        vault = self._vault
        loop = asyncio.get_running_loop()
        deadline = loop.time() + FOLLOW_SECONDS_MAX
        while loop.time() < deadline and vault.is_sealed and vault.replica.node_state is not NodeState.REMOVED:
            verdicts = await together(self._fetch_from(peer, keys) for peer in self._others())
            if self._opens(keys):
                log.info("received the root key from another member")
                return
            if Verdict.REJECTED in verdicts:
                break
            await asyncio.sleep(FOLLOW_RETRY_SECONDS)
        await self._await_opening()  # An unsealing cancels this task.
        config = vault.store.overlay.get(SEAL_CONFIG_KEY, uncommitted=False)
        if config is None or not SealConfig.decode(config).is_automatic:  # otherwise, the key service unseals it
            log.error("cannot get the new root key from any member; unseal this node with the current key shares")

    async def _fetch_from(self, peer: Peer, keys: Keys) -> Verdict:
        """Ask one member for the later root keys, with each root key of this node in turn; add them to `keys`."""
        this_node = next((each for each in self._vault.membership.peers() if each.node_id == self._node_id), None)
        unsealing = this_node.unsealing if this_node is not None else 0
        for root_key in keys.root_keys:
            reply = await self._call(peer, Message(VERSION, Kind.FETCH, name=_name(root_key), unsealing=unsealing))
            if reply is None:
                return Verdict.NOT_NOW
            if reply.verdict is Verdict.REJECTED:
                return reply.verdict
            if reply.verdict is Verdict.DONE:
                _offer_all(keys, _opened(root_key, reply.wrapped))
                return reply.verdict
        return Verdict.NOT_NOW

    def _opens(self, keys: Keys) -> bool:
        """Unseal this node if these keys open the current keyring of the state; return whether that has happened."""
        vault = self._vault
        wrapped = vault.store.overlay.get(KEYRING_KEY, uncommitted=False)
        try:
            root_key, keyring = keys.open_keyring(wrapped or b"")
        except StorageError:
            return False
        is_other_cluster = keyring.name_key != keys.barrier.keyring.name_key  # The name key never rotates.
        # `open_keyring` also tries root keys from before a full rotation. Those are not in `root_keys`, and must not unseal.
        if not vault.is_sealed or root_key not in keys.root_keys or is_other_cluster:
            return False
        opened = Keys(root_key, Barrier(keyring), keys.public_key)
        # The node keeps its other root keys. But after a full rotation, those before the new one are no longer trusted.
        # `full_term` is the first key term of the last full rotation.
        is_past_full_epoch = keyring.full_term > keys.barrier.keyring.full_term
        first_kept = keys.root_keys.index(root_key) if is_past_full_epoch else 0
        _offer_all(opened, keys.root_keys[first_kept:])
        vault.unseal_with(opened)
        return True


def _name(root_key: bytes) -> bytes:
    """Return an identifier of a root key that does not reveal it."""
    return blake2b(root_key, digest_size=16, person=b"conclave.rootkey").digest()


def _opened(root_key: bytes, wrapped: bytes) -> tuple[bytes, ...]:
    try:
        return _root_keys.decode(unwrap(root_key, RESPONSE_PURPOSE, wrapped))
    except (WrongKey, msgspec.MsgspecError) as error:
        log.warning("cannot open a member's response with the root key", extra={"reason": str(error)})
        return ()


def _offer_all(keys: Keys, root_keys: Iterable[bytes]) -> None:
    for root_key in root_keys:
        keys.offer(root_key)

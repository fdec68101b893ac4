"""The keys of unsealed namespaces: only in memory, on every unsealed node.

A namespace can have a seal of its own. Operators unseal it by sending key shares to the leader. Every node then needs the
namespace's key, but that key must never enter the log. So the members pass it to each other in messages.

The area `unsealed-namespaces` has a record for each unsealed namespace, with a hash of its key. A node holds a key only while
that record exists.

* The leader sends the key to the other members before it responds to the last share, so the key survives a change of leader.
* In a rotation, the leader sends the new key before the entry that puts it into effect. Until then, the record selects the
  earlier keys.
* A node that lacks keys, such as after a restart, fetches them from the other members. Meanwhile it forwards the requests for
  those namespaces.
* If no node has the key any more, the namespace is sealed.

Between members, keys are encrypted by the barrier as well as by TLS, so a sealed member learns nothing.
"""

import asyncio
import contextlib
import hashlib
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.core.core_node import CoreNode
from conclave.core.local_node import Event
from conclave.core.scope import ENDED, Scope
from conclave.core.seal.keys import Keys
from conclave.core.seal.shares import Progress
from conclave.core.state.namespace_view import keys_for
from conclave.core.state.view import AREA_UNSEALED, area_id
from conclave.formats.backoff import backoff_seconds
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.records import Records
from conclave.storage.errors import StorageError
from conclave.tasks import each_to_its_end

MESSAGE_PREFIX: Final = b"namespace keys 1:"
"""Starts a message between members. An encrypted map of keys by namespace id follows; an empty map requests all keys."""
RESPONSE_SECONDS_MAX: Final = 3.0
RETRY_SECONDS_MIN: Final = 0.1
RETRY_SECONDS_MAX: Final = 10.0
ADOPTED_AT_ONCE: Final = 128

# The barrier binds each ciphertext to a storage key. A message has none, so this takes its place.
_LOCATION: Final = hashlib.sha256(MESSAGE_PREFIX).digest()


class NamespaceKeys:
    """One node's part in holding and sharing the keys.

    Args:
        on_adopted: called for each namespace whose received keys this node *adopts*: it checks them, and then holds them.

    Attributes:
        progress: the shares that this node has received as the leader, by namespace id.
    """

    def __init__(self, node: CoreNode, on_adopted: Callable[[], None]) -> None:
        self.progress: dict[str, Progress] = {}
        self._node = node
        self._on_adopted = on_adopted
        # By namespace id, its keys joined together, oldest first. A rotation appends a new key, so a value that starts with
        # another one includes it. `keys_for` returns the start of a value that matches a record's hash; None if none does.
        #
        # Requests read this very dictionary. Workers get its changes with `Event.RULES_CHANGED`.
        self._held = node.pipeline.namespace_keys
        # The namespace ids in `_held`, by the storage keys of their records. A change of the state names only a storage key.
        self._ids: dict[bytes, str] = {}
        self._unchecked: set[bytes] = set()  # the storage keys of records that may no longer match the held keys
        self._scope = self._fetching = ENDED  # until `follow` is called

    def forget(self) -> None:
        """Drop all keys and shares, when this node is sealed."""
        self._held.clear()
        self._ids.clear()
        self.progress.clear()

    def _record_changed(self, _index: int, storage_key: bytes) -> None:
        """Handle a committed change of a record: its namespace was sealed or unsealed, or has a new key."""
        if self._node.store.reading().get(storage_key) is None:
            self._drop(storage_key)
            self._node.publish(Event.RULES_CHANGED)
        else:
            self._unchecked.add(storage_key)
            self.fetch()

    def follow(self, scope: Scope) -> None:
        """Hold the keys of the namespaces that are unsealed in the state, and no others."""
        unsealed = area_id(self._keys().barrier, AREA_UNSEALED)
        self._scope = scope
        scope.defer(self._node.store.overlay.subscribe(unsealed, self._record_changed))
        state = self._node.store.reading()
        for storage_key in [each for each in self._ids if state.get(each) is None]:
            self._drop(storage_key)
        self._unchecked = set(self._ids)
        self.fetch()

    def _drop(self, storage_key: bytes) -> None:
        if storage_key in self._ids:
            del self._held[self._ids.pop(storage_key)]
            self._keys().barrier.forget_plaintext()

    async def share(self, namespace_id: str, key: bytes) -> None:
        """Hold the key of a namespace whose record is committed, and send it to the other members."""
        await self._adopt({namespace_id: key})
        await self._exchange({namespace_id: key})

    async def offer(self, namespace_id: str, keys: bytes) -> None:
        """Hold `keys`, a namespace's present keys followed by a new one, and send them to the other members."""
        assert namespace_id in self._held, "only an unsealed namespace gets a new key"
        self._held[namespace_id] = keys
        self._node.publish(Event.RULES_CHANGED)
        await self._exchange({namespace_id: keys})

    def fetch(self) -> None:
        """Start to fetch missing keys from the other members."""
        self._fetching.end()
        self._fetching = self._scope.child()
        self._fetching.spawn(self._fetch())

    async def _fetch(self) -> None:
        attempts = 0
        try:
            await self._drop_outdated()
            # Each held key has a record. So a key is missing as long as there are more records than held keys.
            while self._records().directory.count(limit=len(self._held) + 1) > len(self._held):
                await self._exchange({})  # An empty offer requests all keys.
                attempts += 1
                await asyncio.sleep(backoff_seconds(attempts, RETRY_SECONDS_MIN, RETRY_SECONDS_MAX, jitter=0))
        except StorageError as error:
            self._node.failure(error)

    async def _drop_outdated(self) -> None:
        async for storage_key in cooperatively(tuple(self._unchecked), ADOPTED_AT_ONCE):
            self._unchecked.discard(storage_key)
            namespace_id = self._ids.get(storage_key)
            if namespace_id and not keys_for(self._held[namespace_id], self._records().get(namespace_id)):
                self._drop(storage_key)
                self._node.publish(Event.RULES_CHANGED)

    async def _exchange(self, offered: Mapping[str, bytes]) -> None:
        message = MESSAGE_PREFIX + self._encrypted(offered)
        members = [peer.node_id for peer in self._node.membership.peers() if not peer.is_sealed]
        # Each member must get an offered key, even if the exchange with another one fails.
        await each_to_its_end(self._call(node_id, message) for node_id in members)

    async def _call(self, node_id: str, message: bytes) -> None:
        with contextlib.suppress(ClusterError):  # the member that lacks a key fetches it again
            response = await self._node.peers.call_member(node_id, message, timeout_seconds=RESPONSE_SECONDS_MAX)
            await self._adopt(self._decrypted(response))

    async def serve(self, message: bytes) -> bytes:
        """Handle the message of another member: return all held keys if it requests them, or else adopt its offer.

        Raises:
            ClusterError: this node is sealed, or not up to date.
        """
        encrypted = message.removeprefix(MESSAGE_PREFIX)
        # A request is served at once. An offer waits for a read barrier, so that it is checked against the newest records.
        #
        # `_decrypted` raises `NotLeader` if the message has a key term that this node has not applied yet. Such a message is
        # treated as an offer, and decrypted again after the barrier. If it is a request, it gets no keys, and is sent again.
        with contextlib.suppress(NotLeader):
            is_request = not self._decrypted(encrypted)
            if is_request:
                return self._encrypted(self._held)
        self._keys()  # raises if this node is sealed
        await self._node.replica.read_barrier()
        # An offer replaces a key that is not in effect yet, except on the leader. There, the late offer of an earlier leader
        # must not replace the key that this one has proposed.
        await self._adopt(self._decrypted(encrypted), may_replace=not self._node.leads)
        return self._encrypted({})

    async def _adopt(self, keys: Mapping[str, bytes], *, may_replace: bool = False) -> None:
        async for namespace_id in cooperatively(keys, ADOPTED_AT_ONCE):
            received = keys[namespace_id]
            held = self._held.get(namespace_id, b"")
            if held.startswith(received):  # This node has all of them already.
                continue
            records = self._records()
            wanted_hash = records.get(namespace_id)  # None if the namespace is sealed
            if not keys_for(received, wanted_hash):
                continue
            # The received keys match the record. If the held keys do too, the two values differ only in keys that are not
            # in effect yet, such as A+B and A+C while the record selects A. Only `may_replace` then takes the received ones.
            if may_replace or not keys_for(held, wanted_hash):
                self._held[namespace_id] = received
                storage_key = self._keys().barrier.child_key(records.directory.id, namespace_id.encode())
                self._ids[storage_key] = namespace_id
                self._on_adopted()
        self._node.publish(Event.RULES_CHANGED)

    def _keys(self) -> Keys:
        # These are the node's own keys, with its barrier, and not those of a namespace.
        if self._node.keys is None:
            raise NotLeader("this node is sealed")
        return self._node.keys

    def _records(self) -> Records:
        return self._node.view(self._keys(), self._node.store.reading()).area(AREA_UNSEALED)

    def _encrypted(self, keys: Mapping[str, bytes]) -> bytes:
        return self._keys().barrier.encrypt_record(_LOCATION, msgspec.msgpack.encode(keys))

    def _decrypted(self, encrypted: bytes) -> dict[str, bytes]:
        try:
            return msgspec.msgpack.decode(
                self._keys().barrier.decrypt_record(_LOCATION, encrypted), type=dict[str, bytes]
            )
        except StorageError as error:
            raise NotLeader("the members have different keyrings at the moment") from error

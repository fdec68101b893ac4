"""Gives namespaces with their own seal a new key, and encrypts their values again.

The values of such a namespace are encrypted with its own key, in addition to the barrier's. Its *seal* is the record that has
this key, wrapped so that only the namespace's key shares open it. The seal also has a public key, with which a new key can be
wrapped without the shares. While the namespace is unsealed, the members of the cluster hold its keys in memory.

A *key term* numbers the keys of the barrier. A *full rotation* replaces all keys, and starts the term `Keyring.full_term`.
The key of a namespace is *due* if it was generated in an earlier term.

Two jobs do the work: `replace_keys` gives such a namespace a new key, and `encrypt_again` then rewrites the values that have
an earlier one. Both find their work in the namespaces' seals, and need the namespace unsealed. Earlier keys stay
(`core/state/namespace_view.py`), so a job can stop at any step.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from msgspec import structs

from conclave.core.leases.disabled_mounts import disabled_mounts
from conclave.core.local_node import Event
from conclave.core.node.vault import Vault
from conclave.core.routing.namespaces import Namespace, NamespaceSeal
from conclave.core.scope import Scope
from conclave.core.state.namespace_view import NAMESPACE_SEALED, NamespaceCipher, SealableDirectory
from conclave.core.state.view import AREA_UNFINISHED_MOUNTS, AREA_UNSEALED, SEALABLE_AREAS, StateView
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import InvalidRequest, Sealed, Unavailable
from conclave.storage.barrier.keyring import KEY_BYTES
from conclave.storage.errors import WrongKey
from conclave.system.backup.archiving.service import Archives
from conclave.system.keys.pacing import LOOK_SECONDS, NOT_COMMITTED, Pace
lazy from conclave.core.seal.namespace_seals import with_new_key

log = logging.getLogger(__name__)

NAMESPACES_AT_ONCE: Final = 64
STEP_RECORDS: Final = 64
STEP_BYTES: Final = 256 << 10
"""A step ends after either, so that it takes a few milliseconds."""


class KeyStatus(NamedTuple):
    """The key of one namespace.

    Attributes:
        install_time_ns: by the cluster's clock.
        is_pending: whether the key is due, or values still have an earlier one.
        needs_unsealing: whether that waits for the namespace's shares.
    """

    path: str
    install_time_ns: int
    is_pending: bool
    needs_unsealing: bool


async def key_statuses(root: StateView) -> AsyncIterator[KeyStatus]:
    """Yield the status of each namespace with its own seal, unordered. Only the leader knows which are sealed."""
    async for namespace in cooperatively(root.namespaces.descendants(root.namespace), NAMESPACES_AT_ONCE):
        seal = namespace.seal
        if not seal or namespace.is_deleting:
            continue
        is_pending = seal.has_old_values or seal.term < root.barrier.keyring.full_term
        # A new key needs the seal's public key. If that is missing, the next unsealing adds it.
        needs_unsealing = is_pending and (root.within(namespace).is_sealed or not seal.public_key)
        yield KeyStatus(namespace.path, seal.rotated_ns or namespace.created_ns, is_pending, needs_unsealing)


@dataclass(frozen=True, repr=False)
class NewKey:
    """A key that the members have received. `earlier` has all previous keys of the namespace, joined, the oldest first."""

    earlier: bytes
    key: bytes
    term: int

    def store(self, view: StateView, seal: NamespaceSeal) -> None:
        """Add the key to a seal, and store that as the namespace's. The same step must write no value of the namespace."""
        namespace = view.namespace
        keys = _cipher_of(view).require_key()
        # `keys` are those in effect, and must still be the earlier ones. `namespace_keys` has those in this node's memory,
        # and must still have the new key, too.
        if keys != self.earlier or view.namespace_keys[namespace.id] != keys + self.key:
            raise Unavailable("the namespace was sealed or restored meanwhile; try again")
        seal = with_new_key(seal, keys, self.key, term=self.term, now_ns=view.now_ns)
        view.namespaces.put(structs.replace(namespace, seal=seal))
        # This fingerprint tells each node which of the keys that it holds are in effect.
        view.root.area(AREA_UNSEALED).put(namespace.id, seal.fingerprint)


class NamespaceRotation:
    """The leader's work on the keys of namespaces."""

    def __init__(self, vault: Vault, archives: Archives) -> None:
        self._vault = vault
        self._archives = archives
        self._offering = asyncio.Lock()  # Members hold only one next key.

    @asynccontextmanager
    async def new_key(self, scope: Scope, namespace_id: str) -> AsyncIterator[NewKey]:
        """Send a new key to the members and workers, for a block that commits it."""
        vault = self._vault
        async with self._offering:
            term = vault.reading().barrier.keyring.active
            # That key term may only have been proposed. An empty step waits until it is committed.
            await self._commit(scope, lambda _: None)
            view = _unsealed(vault.writing(scope), namespace_id)
            new_key = NewKey(_cipher_of(view).require_key(), view.random(KEY_BYTES), term)
            await vault.namespace_keys.offer(namespace_id, new_key.earlier + new_key.key)
            yield new_key

    async def replace_keys(self, scope: Scope) -> None:
        """Replace each key that is due, until the scope ends."""
        await self._watch(scope, self._is_due, self._replace_key)

    async def encrypt_again(self, scope: Scope) -> None:
        """Encrypt the values of each namespace with a new key again, until the scope ends."""
        await self._watch(scope, lambda seal: seal.has_old_values, self._encrypt_again)

    async def _watch(
        self,
        scope: Scope,
        is_wanted: Callable[[NamespaceSeal], bool],
        work: Callable[[Scope, StateView], Awaitable[None]],
    ) -> None:
        """Run `work` for each unsealed namespace whose seal `is_wanted`, and look again whenever keys have changed."""
        vault = self._vault
        changed = asyncio.Event()
        # After a failure, the job starts again in the same scope. A child scope ends the subscriptions of this run.
        watching = scope.child()
        try:
            vault.subscribe(watching, Event.RULES_CHANGED, changed.set)  # another keyring, or the keys of a namespace
            unsealed = vault.reading().barrier.area_ids[AREA_UNSEALED]
            # `AREA_UNSEALED` has the fingerprint of each unsealed namespace's keys, so it changes with each new key.
            watching.defer(vault.store.overlay.subscribe(unsealed, lambda *_: changed.set()))
            while True:
                changed.clear()
                async for namespace_id in cooperatively(tuple(vault.pipeline.namespace_keys), NAMESPACES_AT_ONCE):
                    with suppress(Sealed):  # The work waits for the next unsealing, which sets `changed`.
                        if is_wanted(seal_of(self._committed(namespace_id))):
                            await work(scope, self._committed(namespace_id))
                await changed.wait()
        finally:
            watching.end()

    def _is_due(self, seal: NamespaceSeal) -> bool:
        return bool(seal.public_key) and seal.term < self._vault.reading().barrier.keyring.full_term

    async def _replace_key(self, scope: Scope, owner: StateView) -> None:
        async with self.new_key(scope, owner.namespace.id) as new_key:

            def store(root: StateView) -> None:
                view = _unsealed(root, owner.namespace.id)
                new_key.store(view, seal_of(view))

            try:
                await self._commit(scope, store)
            except WrongKey:
                log.exception("the seal of a namespace was altered", extra={"namespace": owner.namespace.path})
                # The stored public key cannot be unwrapped. Without one, `_is_due` is false until the next unsealing adds it.
                await self._commit(scope, partial(_change_seal, owner.namespace, public_key=b""))

    async def _encrypt_again(self, scope: Scope, owner: StateView) -> None:
        # `pace.commit` runs and commits one step. It pauses first, so that clients keep their rate.
        pace = Pace(self._vault, scope, self._archives)
        visited = set[bytes]()
        # A mount that is being recovered from a snapshot is in no namespace yet, so the walk below would miss its values.
        # So this waits for the recoveries that are running now.
        unfinished = owner.root.area(AREA_UNFINISHED_MOUNTS)
        recovering = unfinished.list()
        while any(map(unfinished.exists, recovering)):  # noqa: ASYNC110  (rare)
            await asyncio.sleep(LOOK_SECONDS)
        # During a round, a mount can move between the namespaces that share this key, and so be missed by the listing.
        # So rounds repeat until one finds no new directory.
        while found := {each async for each in cooperatively(_directories(owner), NAMESPACES_AT_ONCE)} - visited:
            visited |= found
            places = [(directory_id, b"") for directory_id in sorted(found)]  # b"": from its first key
            # Each step takes directories off `places`, and adds their subdirectories and its own unfinished one.
            while places:
                await pace.commit(partial(_encrypt_some, owner.namespace.id, places))
        await pace.commit(partial(_change_seal, owner.namespace, has_old_values=False))
        log.info("replaced the key of a namespace", extra={"namespace": owner.namespace.path})

    def _committed(self, namespace_id: str) -> StateView:
        return _unsealed(self._vault.reading(), namespace_id)

    async def _commit(self, scope: Scope, step: Callable[[StateView], None]) -> None:
        if not await self._vault.commit(scope, step):
            raise self._vault.unavailable(NOT_COMMITTED)


def seal_of(view: StateView) -> NamespaceSeal:
    """Return a namespace's own seal, or raise `InvalidRequest`."""
    if view.namespace.seal is None:
        raise InvalidRequest("namespace is not sealable")
    return view.namespace.seal


def _directories(owner: StateView) -> Iterator[bytes]:
    """Yield the ids of all areas and mounts that a namespace's key encrypts."""
    for namespace in chain([owner.namespace], owner.namespaces.descendants(owner.namespace)):
        # `seal_ids` names the namespaces with a seal, from the top down to this one. If it differs, a seal below `owner`
        # encrypts this namespace with another key.
        if namespace.seal_ids == owner.namespace.seal_ids:
            view = owner.within(namespace)
            yield from (view.area(name).directory.id for name in SEALABLE_AREAS)
            for mount in (*view.router.mounts, *disabled_mounts(view)):
                yield view.mount_storage(mount.uuid).directory.id


def _encrypt_some(namespace_id: str, places: list[tuple[bytes, bytes]], root: StateView) -> None:
    """Do one step of a walk. `places` is its stack of directory ids, each with the next storage key."""
    cipher = _cipher_of(_unsealed(root, namespace_id))
    records_left = STEP_RECORDS
    bytes_left = STEP_BYTES
    while places and records_left > 0 and bytes_left > 0:
        directory_id, start = places.pop()
        directory = SealableDirectory(root.transaction, root.barrier, directory_id, cipher)
        subdirectories = []
        for key in directory.keys_in(directory_id, start, limit=records_left):
            name, size_bytes = directory.encrypt_again(key)
            if name.endswith("/"):
                subdirectories.append((root.barrier.directory_id(directory_id, name.encode()), b""))
            records_left -= 1
            bytes_left -= size_bytes
            if records_left <= 0 or bytes_left <= 0:
                places.append((directory_id, key + b"\0"))  # The next step continues after this key.
                break
        places += subdirectories
        records_left -= 1  # The listing counts, too, so that a step over empty directories also ends.


def _change_seal(seen: Namespace, root: StateView, **fields: object) -> None:
    """Change fields of a namespace's seal, unless the seal has changed since `seen` was read, such as by another key."""
    view = _unsealed(root, seen.id)
    if seal_of(view) == seen.seal:
        root.namespaces.put(structs.replace(view.namespace, seal=structs.replace(seal_of(view), **fields)))


def _unsealed(root: StateView, namespace_id: str) -> StateView:
    view = root.of(namespace_id)
    if view is None or view.is_sealed:
        raise Sealed(NAMESPACE_SEALED)
    return view


def _cipher_of(view: StateView) -> NamespaceCipher:
    assert view.cipher is not None, "it has a seal"
    return view.cipher

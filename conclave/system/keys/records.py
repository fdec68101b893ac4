"""Encrypts all records from before the last full epoch again, and then ends their key terms.

A *key term* is the number of a data key, and each record names the one that has encrypted it. `operator rotate -all` begins a
*full epoch* with a new key term. To *end* the earlier key terms is to raise `Keyring.oldest_term` above them, so that they
open only backups. That is safe only when no record has such a term, so the work has four stages. The first, the *walk*,
encrypts the records again in the order of their storage keys:

    walk with a stored cursor ▸ check every record's key term ▸ compare with a member ▸ raise `Keyring.oldest_term`

* A missed record would be unreadable, so the cursor is not trusted: it may come from a damaged leader, or from a primary
  with other local records. The check has no stored cursor, and rewrites what it finds.
* A secondary does not walk, because it gets the rewritten records from its primary. It does the other stages itself.
* A corrupt record stops the work until the state is repaired.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Final

from msgspec import structs

from conclave.core.core_node import CoreNode
from conclave.core.scope import Scope
from conclave.core.seal.reencryption import REENCRYPTION_KEY, Reencryption, is_before, read_reencryption, reencrypted
from conclave.core.state.local_records import store_fixed
from conclave.core.state.view import StateView
from conclave.sdk.errors import Unavailable
from conclave.storage.barrier.keyring import wrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.state.overlay import PREFIX_BYTES
from conclave.storage.state.ranges import Pairs, first_records
from conclave.system.backup.archiving.service import Archives
from conclave.system.keys.pacing import Pace

log = logging.getLogger(__name__)

STEP_RECORDS: Final = 256
"""The records in a step of the walk: about two milliseconds."""
CHECKED_RECORDS: Final = 2048
"""The records in a step of the check: also about two milliseconds."""
STEP_BYTES: Final = 256 << 10
"""A step also ends after this many bytes. A larger record may fill an entry, so it gets one of its own."""
UNCONFIRMED: Final = "the other members do not confirm this node's state"


async def reencrypt_records(node: CoreNode, archives: Archives, scope: Scope) -> None:
    """Do all four stages after each full rotation; not on a secondary."""

    async def work() -> None:
        pace = Pace(node, scope, archives)
        # `pace.commit` pauses to leave time for clients, and runs a step in a transaction. It returns the step's result once
        # all that the step has read and written is committed. This step only reads: unlike the keyring in use, which may be
        # only proposed, its result is certain to be committed.
        _, keyring = await pace.commit(lambda view: node.serving_keys().stored_in(view.transaction))
        if keyring.has_terms_to_end:
            rewriter = _Rewriter(node, pace, keyring.full_term)
            await rewriter.walk()
            await rewriter.finish()

    await _repeat(node, KEYRING_KEY, work)


async def follow_ended_terms(node: CoreNode, archives: Archives, scope: Scope) -> None:
    """End the key terms that this cluster's primary has ended."""

    async def work() -> None:
        view = node.reading()
        # The primary's `_end_terms` has stored its oldest term in the record `REENCRYPTION_KEY`, which is replicated.
        if view.barrier.keyring.oldest_term < (term := read_reencryption(view).oldest_term):
            await _Rewriter(node, Pace(node, scope, archives), term).finish()

    await _repeat(node, REENCRYPTION_KEY, work)


async def _repeat(node: CoreNode, key: bytes, work: Callable[[], Awaitable[None]]) -> None:
    """Call `work` now and after each change of the record at `key`, if there are key terms to end."""
    has_changed = asyncio.Event()
    unsubscribe = node.store.overlay.subscribe(key[:PREFIX_BYTES], lambda *_: has_changed.set())
    try:
        while True:
            has_changed.clear()
            if node.serving_keys().barrier.keyring.has_terms_to_end:
                await work()
            await has_changed.wait()
    finally:
        unsubscribe()


class _Rewriter:
    """Rewrites the records with a key term before `term`, and then makes `term` the oldest.

    It lists only the records that are flushed to LMDB. That is enough: `term` is committed, so no new write has an earlier
    key term, and the walk and the check each begin with a flush.
    """

    def __init__(self, node: CoreNode, pace: Pace, term: int) -> None:
        self._node = node
        self._store = node.store
        self._pace = pace
        self._term = term

    async def walk(self) -> None:
        """Rewrite the records from the stored cursor to the end."""
        log.info("encrypting the records again", extra={"key_term": self._term})
        await self._store.flush_up_to(self._store.overlay.applied_index)
        while await self._pace.commit(self._walk_step):
            pass

    async def finish(self) -> None:
        """Make sure that no record needs the earlier key terms, and end them."""
        await self._store.flush_up_to(self._store.overlay.applied_index)
        after = b""  # the last storage key that was checked
        while records := await self._pace.commit(partial(self._rewrite, after, CHECKED_RECORDS)):
            after, _ = records[-1]
        if not await self._store.confirm_state():  # This node's disk may have lost a record that the others have.
            raise Unavailable(UNCONFIRMED)
        await self._pace.commit(self._end_terms)
        log.info("ended the earlier key terms", extra={"key_term": self._term})

    def _walk_step(self, view: StateView) -> bool:
        """Rewrite the next records, and store the cursor; return False at the end of the walk."""
        walk = read_reencryption(view)
        if walk.term != self._term:  # The stored cursor is not of this walk, so start at the first record.
            with closing(self._store.overlay.open_reader()) as reader:
                walk = Reencryption(oldest_term=walk.oldest_term, term=self._term, total=reader.count)
        if not (records := self._rewrite(walk.after, STEP_RECORDS, view)):
            return False
        key, record = records[-1]
        # A rewritten large record may fill the entry. Then the next step, which finds it rewritten, stores the cursor.
        may_fill_entry = len(record) > STEP_BYTES and view.transaction.has_changes
        if not may_fill_entry:
            store_fixed(view, REENCRYPTION_KEY, structs.replace(walk, after=key, count=walk.count + len(records)))
        return True

    def _rewrite(self, after: bytes, count_max: int, view: StateView) -> Pairs:
        """Return the next flushed records, and rewrite those that still have an earlier key term."""
        with closing(self._store.overlay.open_reader()) as reader:
            records, _ = first_records(reader.pairs(after), after, count_max, STEP_BYTES)
        if len(records) > 1:
            _, last_record = records[-1]
            if len(last_record) > STEP_BYTES:
                records.pop()  # A large record gets the next step for itself.
        term = self._term
        transaction = view.transaction
        for key, flushed in records:
            if not is_before(term, key, flushed):
                continue
            record = transaction.get(key)  # It may have been written or deleted since the flush.
            if record and is_before(term, key, record):
                transaction.put(key, reencrypted(view.barrier, key, record))
        return records

    def _end_terms(self, view: StateView) -> None:
        root_key, keyring = self._node.serving_keys().stored_in(view.transaction)
        if keyring.oldest_term < self._term:
            view.transaction.put(KEYRING_KEY, wrap_keyring(root_key, keyring.with_oldest_term(self._term)))
        if read_reencryption(view).oldest_term < self._term:
            store_fixed(view, REENCRYPTION_KEY, Reencryption(oldest_term=self._term))

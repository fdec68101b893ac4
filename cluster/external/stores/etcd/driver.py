"""A store in etcd: a read is a linearizable range, and a change is one transaction.

Neither uses a watch, lease or past revision, so compaction by others does not affect them.

`stores/store.py` defines the interface. A `Change` compares and replaces one key, and may put and delete others with it. That
key is usually the *head*, the record that describes the log. The others hold *batches* of log entries, and *chunks* of a
checkpoint of the state (`cluster/external/log.py`).
"""

import contextlib
import logging
from collections.abc import Callable
from typing import Final, override

from aetcd import rpc

from conclave.cluster.external.stores.etcd.compactor import Compactor
from conclave.cluster.external.stores.etcd.connection import RANGE, TXN, Connection
from conclave.cluster.external.stores.etcd.faults import Denied
from conclave.cluster.external.stores.etcd.members import Members
from conclave.cluster.external.stores.etcd.settings import EtcdSettings
from conclave.cluster.external.stores.store import CHANGE_BYTES_MAX, Change, Store

log = logging.getLogger(__name__)

REQUEST_BYTES_MAX: Final = CHANGE_BYTES_MAX + (16 << 10)
"""The largest change, with its keys, and the head before and after it."""
OPERATIONS_MAX: Final = 4
"""The operations of the largest transaction: puts of the head, a batch and a chunk, and the deletion of a range."""
REVISION_OVERHEAD_BYTES: Final = 200
"""What etcd needs for a revision of a key besides its value."""


class EtcdStore(Store):
    """The driver. It connects at its first call.

    Args:
        report: gets a message when nobody compacts etcd's history, and an empty text when that is over.
    """

    has_history = True

    def __init__(self, settings: EtcdSettings, report: Callable[[str], None] = lambda _: None) -> None:
        self._settings = settings
        self._prefix = settings.prefix
        self._members = Members(settings, self._check_server)
        self._compactor = Compactor(self._members, settings, report)

    @override
    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        if limit <= 0 or start >= end:  # For etcd, 0 is no limit.
            return []
        request = rpc.RangeRequest(key=self._key(start), range_end=self._key(end), limit=limit)
        response = await self._members.call(RANGE, request)
        skipped = len(self._prefix)
        return [(pair.key[skipped:].decode("ascii", "backslashreplace"), pair.value) for pair in response.kvs]

    @override
    async def swap(self, change: Change) -> bool:
        if change.is_renewal:
            return await self._renew(change)
        response = await self._members.call(TXN, self._transaction(change))
        if response.succeeded:
            values = [change.new or b"", *(value for _, value in change.puts)]
            size_bytes = sum(len(value) + REVISION_OVERHEAD_BYTES for value in values)
            self._compactor.written(response.header.revision, size_bytes)
        return bool(response.succeeded)

    async def _renew(self, change: Change) -> bool:
        # A renewal changes nothing, but must succeed only while etcd accepts writes. A real put would add a revision to the
        # history each time. So this transaction has a put that never runs, because no version is below 0. etcd still commits
        # and checks it as a write. The `failure` branch always runs, and reads the key for the comparison with `change.old`.
        request = rpc.TxnRequest()
        key = self._key(change.key)
        request.compare.add(key=key, target=rpc.Compare.VERSION, result=rpc.Compare.LESS, version=0)
        request.success.add().request_put.key = key
        request.failure.add().request_range.key = key
        response = await self._members.call(TXN, request)
        self._compactor.written(response.header.revision, size_bytes=0)
        found = response.responses[0].response_range.kvs
        stored = found[0].value if found else None
        return stored == change.old

    @override
    async def compaction_problem(self) -> str:
        return await self._compactor.problem()

    @override
    async def close(self) -> None:
        await self._compactor.stop()
        await self._members.close()

    def _key(self, name: str) -> bytes:
        return self._prefix + name.encode()

    def _transaction(self, change: Change) -> rpc.TxnRequest:
        request = rpc.TxnRequest()
        key = self._key(change.key)
        if change.old is None:  # The key must be absent. In etcd, an absent key has the version 0.
            request.compare.add(key=key, target=rpc.Compare.VERSION, result=rpc.Compare.EQUAL, version=0)
        else:
            request.compare.add(key=key, target=rpc.Compare.VALUE, result=rpc.Compare.EQUAL, value=change.old)
        if change.new is None:
            request.success.add().request_delete_range.key = key
            puts = change.puts
        else:
            puts = (*change.puts, (change.key, change.new))
        for name, value in puts:
            put = request.success.add().request_put
            put.key = self._key(name)
            put.value = value
        if change.deleted is not None:
            start, end = change.deleted
            if start < end:
                deletion = request.success.add().request_delete_range
                deletion.key = self._key(start)
                deletion.range_end = self._key(end)
        return request

    async def _check_server(self, connection: Connection) -> None:
        """Find out at the start what would otherwise fail under load: the permission to write, and the limits."""
        # etcd logs a request before it checks the permission. So a small request tests the permission first.
        for size_bytes in (0, REQUEST_BYTES_MAX):
            await connection.call(TXN, self._idle_transaction(size_bytes))
        keyring = rpc.RangeRequest(key=self._settings.vault_prefix + b"core/keyring", count_only=True)
        with contextlib.suppress(Denied):  # The role may cover only our own keys.
            if (await connection.call(RANGE, keyring)).count:
                log.warning(
                    "etcd holds a Vault's data under this path; Conclave neither reads nor changes it. "
                    "To copy it, see `conclave operator import`",
                    extra={"path": self._settings.path},
                )

    def _idle_transaction(self, size_bytes: int) -> rpc.TxnRequest:
        # This transaction tests etcd's limits: a value of `size_bytes` pads it, and it has `OPERATIONS_MAX` operations. They
        # never run, because no version is below 0. None of them is a put, so a full etcd accepts the transaction, too.
        request = rpc.TxnRequest()
        request.compare.add(key=self._prefix, target=rpc.Compare.VERSION, result=rpc.Compare.LESS, version=0)
        request.compare.add(key=self._prefix, target=rpc.Compare.VALUE, value=bytes(size_bytes))
        for _ in range(OPERATIONS_MAX):
            request.success.add().request_delete_range.key = self._prefix
        return request

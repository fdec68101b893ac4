"""One import on the leader, all or nothing.

    receive ▸ freeze ▸ copy the state ▸ translate into the copy ▸ stage the copy through the log ▸ swap

* Nothing is translated before the stream's end has arrived. The records wait in an encrypted file (`spool.py`).
* From the freeze on, the cluster accepts no other write, so none is lost. The swap is that of a restore: every node has
  the old state or the new one. Nothing of the import is visible, expires or rotates before it.
* A dry run translates into a copy, too, and drops it. It freezes nothing.
* Files have no names, and staged records are dropped by the next leader. So an interrupted import leaves nothing behind.
"""

import asyncio
import itertools
import logging
import os
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from conclave.core.importing.context import AuditRules, Import
from conclave.core.node.vault import Vault
from conclave.core.state.router_cache import new_router
from conclave.core.state.view import StateView
from conclave.formats import import_stream
from conclave.sdk.errors import InvalidRequest, TooLarge
from conclave.sdk.importing import Source
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.errors import Full
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.scratch import Scratch, no_space
from conclave.system.backup.staging import Staging, portions_of, replacing_state
from conclave.system.importing.spool import Spool
from conclave.system.importing.translation import translate

log = logging.getLogger(__name__)

T = TypeVar("T")

CHUNK_RECORDS: Final = 256
"""Records that are read from the copy at once."""


class ImportJob:
    """Runs one import. Its methods run on the event loop, and its files are used by one thread.

    Args:
        directory: for its files.
    """

    def __init__(self, vault: Vault, directory: Path, *, allows_audit_creation: bool) -> None:
        self._vault = vault
        self._directory = directory
        self._audit_rules = AuditRules(allows_audit_creation, vault.audit_broker.forbidden)
        self._thread = ThreadPoolExecutor(1, "import")
        self._spool = Spool(directory)
        self._run: Import | None = None

    async def run(self, upload: AsyncIterator[bytes], *, is_dry: bool) -> dict[str, Any]:
        """Import a stream, and return the report.

        Raises:
            InvalidRequest: the stream is invalid, or this cluster has something in its way; nothing has changed.
            TooLarge: the disk is full; nothing has changed.
            Unavailable: leadership was lost; the message tells the outcome.
        """
        try:
            header = await self._receive(upload)
            if is_dry:
                return (await self._translate(header)).report.describe()
            with replacing_state(self._vault) as staging:
                await staging.run(portions_of(self._new_state(header, staging), {}))
        except (OSError, Full) as error:
            raise TooLarge("there is no space on this node's disk for the import; nothing has changed") from error
        finally:
            self._close()
        assert self._run is not None, "it was staged"
        log.info("imported a snapshot", extra={"product": header.product, "records": self._spool.record_count})
        return self._run.report.describe()

    async def _receive(self, upload: AsyncIterator[bytes]) -> import_stream.Header:
        frames, header = import_stream.FrameReader(), None
        try:
            async for piece in upload:
                blocks = frames.take(piece)
                if header is None and blocks:
                    header = _checked(import_stream.decode_header(blocks.pop(0)))
                await self._in_thread(partial(self._spool.append, blocks))
        except ValueError:  # msgspec's messages may quote the stream
            raise InvalidRequest("the body is not a stream of `conclave operator import`") from None
        if header is None or not frames.has_ended:
            raise InvalidRequest("the stream of the import is incomplete; nothing has changed")
        return header

    async def _new_state(self, header: import_stream.Header, staging: Staging) -> AsyncIterator[Pairs]:
        """Yield the records of the state with the import."""
        await staging.settle()
        run = await self._translate(header)
        self._vault.serving_keys().barrier.encryption_count += run.view.barrier.encryption_count
        records = await self._in_thread(run.scratch.pairs)
        while chunk := await self._in_thread(lambda: list(itertools.islice(records, CHUNK_RECORDS))):
            yield chunk

    async def _translate(self, header: import_stream.Header) -> Import:
        vault, pipeline = self._vault, self._vault.pipeline
        await vault.store.flush_up_to(await vault.replica.read_barrier())
        keys = vault.serving_keys()
        with closing(vault.store.overlay.open_reader()) as reader:
            scratch = await self._in_thread(lambda: Scratch(self._directory, reader.pairs()))
        view = StateView(
            scratch,
            Barrier(keys.barrier.keyring),  # with caches of its own, for the thread
            now_ns=vault.store.now_ns(),
            random=os.urandom,
            limits=pipeline.limits,
            engines=pipeline.engines,
            methods=pipeline.methods,
            router_of=new_router,
            namespace_keys={},
        )
        run = self._run = Import(header, Source(self._spool), scratch, view, pipeline.runtime)
        run.audit_rules = self._audit_rules
        with no_space():
            await self._in_thread(partial(translate, run))
        return run

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _close(self) -> None:
        """Stop the thread's work, and let it close the files."""
        if self._run is not None:
            self._run.must_stop.set()
            self._thread.submit(self._run.scratch.close)
        self._thread.submit(self._spool.close)
        self._thread.shutdown(wait=False)


def _checked(header: import_stream.Header) -> import_stream.Header:
    if header.version != import_stream.VERSION:
        raise InvalidRequest("the command and the server have different versions; use the server's")
    return header

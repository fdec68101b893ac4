"""Keeps a token from giving up lost writes that have revoked it, or have taken its rights.

A cluster that has started from old disks stops, because its archive has writes that its state lacks. An operator can give
these *lost writes* up, but the request is authorized on the old state, where a token that was revoked later still works. So
the lost changes to the records that the authorization reads are taken from the archive, and the request is authorized again.

The archive holds the writes in numbered *segments*, each with the checksum of the one before. A `Lack` says which segments
have the lost writes, and has the checksum that the last one had when the cluster stopped.
"""

import asyncio
import contextlib
from typing import Final

from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.state.loss import Lack
from conclave.sdk.errors import PermissionDenied
from conclave.storage.archive.bundle import download
from conclave.storage.archive.catalog import Archive
from conclave.storage.errors import Corrupt
from conclave.storage.state.overlay import PREFIX_BYTES
from conclave.storage.state.writeset import WriteSet

REVOKED: Final = (
    "permission denied: the lost writes have revoked this token or taken its rights, or it is used up; "
    "get one with `conclave operator generate-root -dr-token`"
)


async def check_rights(node: LocalNode, ctx: RequestContext, archive: Archive, lack: Lack) -> None:
    """Authorize a request again, on the archive's newest versions of the records that decide it.

    Raises:
        PermissionDenied: they do not permit it.
        StorageError: they cannot be read.
    """
    watched: set[bytes] = set()  # storage keys, and the prefixes of listed directories
    changes: dict[bytes, bytes | None] = {}  # the newest lost value of each watched record; None: it was deleted
    # A changed record can lead the authorization to further records, such as a group's new policy. So this repeats until the
    # authorization reads only records whose lost changes it was given.
    while True:
        read = _authorize(node, ctx, changes)
        if read <= watched:
            return
        watched |= read
        changes = await _lost_changes(archive, lack, watched)


def _authorize(node: LocalNode, ctx: RequestContext, changes: dict[bytes, bytes | None]) -> set[bytes]:
    """Authorize the request on the state with these changes, which are never proposed; return what that has read."""
    transaction = node.store.writing(may_share=True)
    puts = {key: value for key, value in changes.items() if value is not None}
    transaction.adopt(puts=puts.items(), deletes=changes.keys() - puts, events=())
    authorize = node.pipeline.authorizer.reauthorize
    view = node.reading(transaction)
    try:
        _, reads = transaction.record(authorize, ctx.plan, ctx.request, view, None)
    except PermissionDenied:
        raise PermissionDenied(REVOKED) from None
    if reads is None:  # The authorization has done something that a transaction cannot record.
        raise Corrupt("the token's records are unknown")
    listed_prefixes = {prefix for prefix, *_ in reads.listings}
    return reads.tags.keys() | listed_prefixes


async def _lost_changes(archive: Archive, lack: Lack, watched: set[bytes]) -> dict[bytes, bytes | None]:
    # Any writer to the bucket may have replaced segments since the stop. So they are read backwards from the stored checksum,
    # and each must have the checksum that its successor names.
    checksum = lack.checksum
    newest_first = range(lack.last_segment, lack.first_segment - 1, -1)
    changes: dict[bytes, bytes | None] = {}
    async with contextlib.aclosing(download(archive, newest_first)) as segments:
        async for segment in segments:
            if segment.checksum != checksum:
                raise Corrupt("their segments were replaced")
            checksum = segment.header.previous
            if segment.header.is_reset:
                raise Corrupt("they include a restore or a gap")
            for entry in reversed(segment.entries):
                written = WriteSet.decode(entry.data)
                for key, value in (*written.puts, *((key, None) for key in written.deletes)):
                    if key in watched or key[:PREFIX_BYTES] in watched:
                        # Segments and entries are read backwards, so the first value of a key is its newest. None is a
                        # deletion.
                        changes.setdefault(key, value)
            await asyncio.sleep(0)
    # `first_segment` is only the first readable one with lost writes. If the one before it is missing, it may have had more.
    await archive.require(lack.first_segment - 1)
    return changes

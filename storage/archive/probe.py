"""Tests whether a bucket or directory, the *store*, can hold an archive, before the archive depends on it.

An archive has two kinds of objects (`segment.py`): *bases* are uploaded and read as streams, and *segments* are created only
if they do not exist yet. The probe makes the same requests with one small object of each kind. Their names are not those of
real bases or segments, so readers of the archive ignore them.
"""

import contextlib
import os
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.objects import ObjectStore, one_piece
from conclave.storage.errors import ConditionUnsupported, ObjectStoreError

SAMPLE: Final = b"Conclave has tried this place. You can delete this object.\n"


class Findings(NamedTuple):
    """The result of a probe.

    Attributes:
        is_conditional: whether the store rejects the creation of an object that exists.
        sample: the name of an object with the content `SAMPLE`.
    """

    is_conditional: bool
    warnings: Sequence[str]
    sample: str


@contextlib.asynccontextmanager
async def probed(archive: Archive, *, is_append_only: bool = False) -> AsyncIterator[Findings]:
    """Try each kind of request. The objects are deleted at the end, except in an append-only archive.

    Raises:
        ObjectStoreError: the store cannot hold an archive.
    """
    store = archive.store
    mark = os.urandom(8).hex()
    # The second name sorts before all segments, so that their listings skip it.
    base = f"{archive.file_prefix}-probe-{mark}"
    segment = f"{archive.segment_directory}/.probe-{mark}"
    warnings = await store.upload_sample(base, SAMPLE)
    try:
        _require_returned(store, base in await store.list())
        content = b"".join([piece async for piece in store.stream(base)])
        _require_returned(store, content == SAMPLE)
        is_conditional = await _try_segment(archive, segment)
        yield Findings(is_conditional, warnings, sample=base)
    except Exception:
        # The objects are also deleted after an error in the caller's block. This is no `finally`, because a cancellation must
        # not wait for the store.
        if not is_append_only:
            with contextlib.suppress(ObjectStoreError):  # The first error names the cause.
                await store.delete([base, segment])
        raise
    if not is_append_only:
        await store.delete([base, segment])


async def _try_segment(archive: Archive, name: str) -> bool:
    """Create, read and list an object like a segment; return whether the store has rejected its second creation."""
    store = archive.store
    if await store.read(name) is not None:
        raise ObjectStoreError(f"{store.url()} returns an object that does not exist")
    try:
        await store.create(name, SAMPLE)
        # The second content differs, so that the read below shows whether the store has really kept the first.
        is_conditional = not await store.create(name, SAMPLE.upper())
    except ConditionUnsupported:
        await store.upload(name, one_piece(SAMPLE))
        is_conditional = False
    content = await store.read(name)
    listed = await store.list(archive.segment_directory, before=archive.segment_name(0))
    _require_returned(store, name in listed and content in {SAMPLE, SAMPLE.upper()})
    return is_conditional and content == SAMPLE


def _require_returned(store: ObjectStore, is_returned: object) -> None:
    if not is_returned:
        raise ObjectStoreError(f"{store.url()} does not return an object that it has just stored")

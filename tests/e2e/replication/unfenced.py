"""`conclave` with two planted faults, which `test_chaos.py` must notice.

A claim overwrites another one, and a primary serves before it has looked for a claim.
"""

import sys

from conclave.cli.main import main
from conclave.core.node import role_gate
from conclave.providers.aws.s3.store import S3Store
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.objects import one_piece

_append = Archive.append


async def _overwrite_claims(archive, segment, **more):
    if not segment.header.is_claim:
        return await _append(archive, segment, **more)
    await archive.store.upload(archive.segment_name(segment.header.number), one_piece(segment.encoded))
    return True


async def _send_anyway(store, call):
    return await store._client.send(call)


if __name__ == "__main__":
    Archive.append = _overwrite_claims  # type: ignore[method-assign, assignment]  # a planted fault
    S3Store._send_if_free = _send_anyway  # type: ignore[method-assign]  # part of that fault
    role_gate.CLAIM_SECONDS_MAX = 0  # type: ignore[misc]  # a planted fault
    sys.exit(main())

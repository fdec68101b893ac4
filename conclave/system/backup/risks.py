"""The archives (continuous backups) that `conclave report` lists as unsafe; `sdk/engine/risks.py` explains such declarations.

An archive keeps its newest `retain` base snapshots, which are full copies of the state. With only one, each new base deletes
all earlier backups, unless the archive is append-only. The report then proposes the default `retain`.
"""

from collections.abc import Iterator
from typing import Final

from conclave.core.context.request_context import core_context
from conclave.sdk.engine import MountContext
from conclave.sdk.engine.risks import Named, Reviewed, Risk
from conclave.system.backup.archive_settings import read_archives
lazy from conclave.formats.retention import default_retain


def _names(ctx: MountContext) -> list[str]:
    view = core_context(ctx).view
    if view.namespace.id:  # Only the root namespace, whose id is empty, has archives.
        return []
    return list(read_archives(view))


def _risks(ctx: MountContext, name: str) -> Iterator[Risk]:
    settings = read_archives(core_context(ctx).view).get(name)
    if settings and settings.retain == 1 and not settings.is_append_only:
        retain = default_retain(settings.interval_seconds)
        yield Risk("each base snapshot deletes all earlier backups", {"retain": str(retain)})


ARCHIVES: Final = Reviewed(Named("storage/raft/snapshot-auto/config/", _names), _risks)

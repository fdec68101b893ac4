"""The metrics of reports: the leader counts the findings of all open namespaces, in slices, at an interval."""

import asyncio
import logging
from collections import Counter
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.sdk.errors import RequestError
from conclave.system.reports.findings import Criteria
from conclave.system.reports.settings import Kind, ReportSettings
from conclave.system.reports.survey import survey_all

log = logging.getLogger(__name__)

PAUSE_FACTOR: Final = 20
"""The shortest pause, as a multiple of the time that the count took."""


async def keep_counting(node: LocalNode, settings: ReportSettings) -> None:
    """Update the metrics until cancelled."""
    while True:
        began_seconds = node.store.monotonic_seconds()
        try:
            node.pipeline.metrics.findings.follow((await count(node, settings)).copy)
        except RequestError as error:
            log.warning("cannot count the findings of reports", extra={"reason": str(error)})
        except Exception as error:  # noqa: BLE001  # the edge of the loop: a plugin or a record may be at fault
            node.failure(error)
        await asyncio.sleep(
            max(settings.metrics_interval_seconds, PAUSE_FACTOR * (node.store.monotonic_seconds() - began_seconds))
        )


async def count(node: LocalNode, settings: ReportSettings) -> dict[str, int]:
    """Return the number of findings of each kind that can be known."""
    root = node.reading()
    kinds = settings.knowable(frozenset(Kind))
    criteria = Criteria(
        kinds, root.wall_ns, settings.recording_since_ns, settings.unused_for_seconds, settings.expires_within_seconds
    )
    counts: Counter[Kind] = Counter()
    await survey_all(node, criteria, lambda _, finding: counts.update([finding.kind]))
    return {kind.value: counts[kind] for kind in Kind if kind in kinds}

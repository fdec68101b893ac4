"""The metrics of reports: at an interval, the leader counts the findings of each kind.

A *finding* is an object that a report would list, such as an expired secret or an unused role (`findings.py`). A count walks
through all namespaces that are neither sealed nor locked, in short steps, so that requests run in between (`survey.py`).
"""

import asyncio
import logging
from collections import Counter
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.sdk.errors import RequestError
from conclave.system.events.reports.findings import Criteria, Finding
from conclave.system.events.reports.settings import Kind, ReportSettings
from conclave.system.events.reports.survey import survey_all

log = logging.getLogger(__name__)

PAUSE_FACTOR: Final = 20
"""The shortest pause, as a multiple of the time that the count took."""


async def keep_counting(node: LocalNode, settings: ReportSettings, overdue: Counter[str]) -> None:
    """Update the metrics and `overdue` (see `count`) until cancelled."""
    while True:
        began_seconds = node.store.monotonic_seconds()
        try:
            counts = await count(node, settings, overdue)
            node.pipeline.metrics.findings.follow(counts.copy)  # The metric takes a function that returns its values.
        except RequestError as error:
            log.warning("cannot count the findings of reports", extra={"reason": str(error)})
        except Exception as error:  # noqa: BLE001  # the edge of the loop: a plugin or a record may be at fault
            node.failure(error)
        elapsed_seconds = node.store.monotonic_seconds() - began_seconds
        await asyncio.sleep(max(settings.metrics_interval_seconds, PAUSE_FACTOR * elapsed_seconds))


async def count(node: LocalNode, settings: ReportSettings, overdue: Counter[str]) -> dict[str, int]:
    """Return the number of findings of each kind. The kinds of unused objects are left out unless uses are recorded.

    Args:
        overdue: gets the number of expired and overdue secrets, by the path of their namespace, in place of its earlier
            contents. The cluster's status shows them.
    """
    root = node.reading()
    kinds = settings.knowable(frozenset(Kind))
    criteria = Criteria(
        kinds, root.wall_ns, settings.recording_since_ns, settings.unused_for_seconds, settings.expires_within_seconds
    )
    counts: Counter[Kind] = Counter()
    by_namespace: Counter[str] = Counter()

    def note(namespace: str, finding: Finding) -> None:
        counts[finding.kind] += 1
        if finding.kind in (Kind.EXPIRED_SECRET, Kind.OVERDUE_SECRET):
            by_namespace[namespace] += 1

    await survey_all(node, criteria, note)
    overdue.clear()
    overdue.update(by_namespace)
    return {kind.value: counts[kind] for kind in Kind if kind in kinds}

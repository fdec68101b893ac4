"""The metrics of reports: the leader counts the findings of all open namespaces, in slices, at an interval."""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

from conclave.core.node.vault import Vault
from conclave.core.policy.acl import Acl
from conclave.core.policy.policies import ROOT_POLICY
from conclave.core.request.namespace_routing import open_namespaces
from conclave.sdk.errors import RequestError
from conclave.system.reports.findings import Criteria
from conclave.system.reports.settings import Kind, ReportSettings
from conclave.system.reports.survey import Survey

log = logging.getLogger(__name__)

PAUSE_FACTOR: Final = 20
"""The shortest pause, as a multiple of the time that the count took."""


async def keep_counting(vault: Vault, settings: ReportSettings) -> None:
    """Update the metrics until cancelled."""
    while True:
        began_seconds = time.monotonic()
        try:
            vault.pipeline.metrics.findings.follow((await count(vault, settings)).copy)
        except RequestError as error:
            log.warning("cannot count the findings of reports", extra={"reason": str(error)})
        except Exception as error:  # noqa: BLE001  # the edge of the loop: a plugin or a record may be at fault
            vault.failure(error)
        await asyncio.sleep(max(settings.metrics_interval_seconds, PAUSE_FACTOR * (time.monotonic() - began_seconds)))


async def count(vault: Vault, settings: ReportSettings) -> dict[str, int]:
    """Return the number of findings of each kind that can be known."""
    root = vault.view(vault.serving_keys(), vault.store.reading())
    kinds, acl = settings.knowable(frozenset(Kind)), Acl.compile([ROOT_POLICY])
    criteria = Criteria(
        kinds, root.wall_ns, settings.recording_since_ns, settings.unused_for_seconds, settings.expires_within_seconds
    )
    counts: Counter[Kind] = Counter()

    def steps(survey: Survey) -> Iterator[None]:
        for step in survey.steps():
            if step is not None and step.findings:
                counts.update(finding.kind for finding in step.findings)
            yield

    for view in open_namespaces(root):
        survey = Survey(vault, view, acl, criteria)
        await survey.load_engines()
        await vault.search_indexes.slices.run(steps(survey))
        await asyncio.sleep(0)
    return {kind.value: counts[kind] for kind in Kind if kind in kinds}

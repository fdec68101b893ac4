"""During an upgrade, warns in the log of stored objects that this newer version would reject or read differently.

So the operator learns of them while the upgrade can still be undone. An upgrade is *mixed* while some members run an older
version. Then follows its *trial*, in which all run the new one. It is finished when the cluster's version reaches `PROTOCOL`,
this program's version of the protocol. See docs/guides/operate/upgrades.md.
"""

import asyncio
import logging
from typing import Final

from conclave.cluster.features import PROTOCOL
from conclave.core.local_node import LocalNode
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import RequestError
from conclave.system.events.reports.counting import PAUSE_FACTOR
from conclave.system.events.reports.findings import Criteria, Finding
from conclave.system.events.reports.settings import Kind
from conclave.system.events.reports.survey import survey_all

log = logging.getLogger(__name__)

PAUSE_SECONDS_MIN: Final = 30
"""Between two checks. They are repeated, because an older leader goes on storing objects, and namespaces get unsealed."""
TRIAL_PAUSE_SECONDS_MIN: Final = 3600
"""The same during the trial, once a check has succeeded."""
LOGGED_MAX: Final = 1000
"""The most objects that are logged; `conclave report` shows the rest."""
_CRITERIA: Final = Criteria(
    kinds=frozenset({Kind.INCOMPATIBLE}), now_ns=0, recording_since_ns=0, unused_for_seconds=0, expires_within_seconds=0
)
"""The times matter only for other kinds of findings."""


async def keep_checking(node: LocalNode) -> None:
    """Log each incompatible object once, and their number when it changes, until the upgrade is finished."""
    logged: set[tuple[str, Finding]] = set()
    last_count = None  # until a check has succeeded
    while node.membership.cluster_version() < PROTOCOL:
        began_seconds = node.store.monotonic_seconds()
        try:
            if (count := await _check(node, logged)) != last_count:
                log.info("checked the stored objects for this version", extra={"incompatible": count})
                last_count = count
        except RequestError as error:
            log.warning("cannot check the stored objects", extra={"reason": str(error)})
        except Exception as error:  # noqa: BLE001  # the edge of the loop: a plugin or a record may be at fault
            node.failure(error)
        # A member that has not reported its protocol yet counts as older.
        is_mixed = any((peer.protocol or 0) < PROTOCOL for peer in node.membership.peers())
        seconds_min = PAUSE_SECONDS_MIN if is_mixed or last_count is None else TRIAL_PAUSE_SECONDS_MIN
        took_seconds = node.store.monotonic_seconds() - began_seconds
        await asyncio.sleep(max(seconds_min, PAUSE_FACTOR * took_seconds))  # A slow check is repeated less often.


async def _check(node: LocalNode, logged: set[tuple[str, Finding]]) -> int:
    # Log the findings that are not in `logged` yet, and return the number of all. Each is paired with its namespace's path.
    found: list[tuple[str, Finding]] = []
    await survey_all(node, _CRITERIA, lambda namespace, finding: found.append((namespace, finding)))
    async for namespace, finding in cooperatively(found, LOGGED_MAX):
        if (namespace, finding) not in logged and len(logged) < LOGGED_MAX:
            logged.add((namespace, finding))
            fields = {"object": namespace + finding.path, "reason": finding.detail}
            log.warning("a stored object is incompatible with this version", extra=fields)
    return len(found)

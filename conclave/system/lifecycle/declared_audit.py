"""Audit devices of the configuration: the leader keeps its table of devices in line with its `audit` blocks.

The table is replicated, but each node has its own configuration. A device that comes from a block is *declared*.

A new block creates a device, a changed block changes its device, and a removed block removes its device. Devices created
through the API are not touched; a block with the path of such a device is logged as an error. The leader does all this in the
same event loop iteration in which it becomes the leader, so no request bypasses a declared device.

Every node should have the same blocks, because each new leader applies its own. Only the file and its limit may differ: each
node takes them from its own block. Source: OpenBao's page "audit stanza".
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct, structs

from conclave.cluster.errors import ClusterError
from conclave.core.audit.broker import DEVICES_MAX, KEY_BYTES, AuditBroker, AuditDevice, AuditTable
from conclave.core.audit.options import check_options
from conclave.core.audit.trial import devices_after, why_all_fail
from conclave.core.local_node import Event, LocalNode
from conclave.core.scope import ENDED, Scope
from conclave.core.state.state_machine import ProposalResult
from conclave.core.state.view import AREA_AUDIT
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.storage.errors import StorageError

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 1.0
"""Pause after a change that could not be committed."""


class Changes(Struct, frozen=True):
    """The changes that bring a table in line with the configuration.

    Attributes:
        removed: paths.
        put: new devices, which have no key for their hashes yet, and changed ones with their current key.
        rejected: paths of blocks whose device was created through the API.
    """

    removed: tuple[str, ...] = ()
    put: tuple[AuditDevice, ...] = ()
    rejected: tuple[str, ...] = ()


def changes(current: Sequence[AuditDevice], declared: Sequence[AuditDevice]) -> Changes:
    """Return the changes from the current devices to the declared ones, which have no key."""
    by_path = {device.path: device for device in current}
    wanted = {device.path for device in declared}
    put = []
    rejected = []
    for device in declared:
        before = by_path.get(device.path)
        if before is None:
            put.append(device)
        elif not before.is_declared:
            rejected.append(device.path)
        elif structs.replace(before, key=b"") != device:
            put.append(structs.replace(device, key=before.key))
    removed = [device.path for device in current if device.is_declared and device.path not in wanted]
    return Changes(tuple(removed), tuple(put), tuple(rejected))


def check(declared: Sequence[AuditDevice]) -> None:
    """Check that these devices can exist together, and warn of options without effect.

    Raises:
        ValueError: they cannot; the message names the block.
    """
    for number, device in enumerate(declared):
        name = f'audit "{device.type}" "{device.path.rstrip("/")}"'
        if device.path == "/":
            raise ValueError(f"{name}: the path is missing")
        try:
            ignored = check_options(device.type, device.options)
        except InvalidRequest as error:
            raise ValueError(f"{name}: {error}") from None
        if ignored:
            log.warning(
                "an audit block has options without effect", extra={"device": name, "options": ", ".join(ignored)}
            )
        if any(device.path.startswith(other.path) or other.path.startswith(device.path) for other in declared[:number]):
            raise ValueError(f"{name}: another audit block has this path, or one above or below it")
    if len(declared) > DEVICES_MAX:
        raise ValueError(f"there can be at most {DEVICES_MAX} audit blocks, not {len(declared)}")


class DeclaredAudit:
    """Manages the declared devices of one node.

    Args:
        node: the core with the table of devices.
        declared: without keys.
        random: returns this many random bytes.
    """

    def __init__(
        self, node: LocalNode, broker: AuditBroker, declared: Sequence[AuditDevice], random: Callable[[int], bytes]
    ) -> None:
        self._node = node
        self._broker = broker
        broker.blocks = declared
        self._random = random
        self._scope = ENDED  # It is open only while this node is a leader that runs jobs (`start`).

    def start(self, scope: Scope) -> None:
        """Apply the configuration now, and again after each reload or failure."""
        self._scope = scope
        self.reconcile()

    def compare_restored(self, scope: Scope) -> None:
        """On a standby, compare the configuration with each new state."""
        self._node.subscribe(scope, Event.STATE_REPLACED, lambda: None if self._node.leads else self.reconcile())

    async def reload(self, declared: Sequence[AuditDevice]) -> None:
        """Like `declare`, but try changed blocks first.

        Raises:
            ValueError: as for `check`, or no device would work, so that this node would reject every request.
        """
        if causes := await self._why_none_would_work(declared):
            for path in changes(self._broker.devices or [], declared).rejected:
                causes += (
                    f"; give the block {path} another name: a device that was created through the API has this one"
                )
            raise ValueError(f"no audit device would work, so the previous audit blocks stay: {causes}")
        self.declare(declared)

    async def _why_none_would_work(self, declared: Sequence[AuditDevice]) -> str:
        """Try changed blocks on a serving node. Return the causes if all devices would fail, and otherwise nothing."""
        node = self._node
        broker = self._broker
        is_unchanged = list(declared) == list(broker.blocks)
        if is_unchanged or node.is_sealed or node.role.is_secondary:
            return ""
        devices_as_leader = devices_after(declared, broker.devices or [])
        if causes := await why_all_fail(broker, devices_as_leader):
            return causes
        # A standby does not change the table. It keeps the leader's devices, and takes only their files from its new blocks,
        # so that combination must work as well. If all its devices already fail, the new blocks are accepted all the same.
        if node.leads or broker.has_outage:
            return ""
        return await why_all_fail(broker, [each.with_file_of(declared) for each in broker.stored])

    def declare(self, declared: Sequence[AuditDevice]) -> None:
        """Replace the declared devices by those of a new configuration.

        Raises:
            ValueError: as for `check`; nothing has changed.
        """
        check(declared)
        self._broker.blocks = declared
        self.reconcile()
        if self._broker.stored:  # A standby changes no device, but its files may have changed.
            self._broker.use(self._broker.stored)
            self._node.publish(Event.RULES_CHANGED)

    def reconcile(self) -> None:
        """Apply the configuration, if this node runs jobs. A standby only warns of differences."""
        node = self._node
        if node.is_sealed or node.role.is_secondary:
            return
        if not node.leads:
            self._compare()
        if not self._scope.is_open:
            return
        try:
            self._propose()
        except (ClusterError, RequestError, StorageError) as error:
            log.warning("cannot apply the audit devices of the configuration yet", extra={"reason": str(error)})
            self._reconcile_later()

    def _propose(self) -> None:
        """Propose the changes, and use the new devices at once, before the changes are committed."""
        node = self._node
        view = node.writing(self._scope)
        table = AuditTable(view.area(AREA_AUDIT))
        wanted = changes(table.all(), self._broker.blocks)
        for path in wanted.rejected:
            log.error(
                "an audit block has the path of a device that was created through the API", extra={"device": path}
            )
        if not wanted.removed and not wanted.put:
            return
        for path in wanted.removed:
            table.remove(path)
            log.info("removing an audit device that is no longer declared", extra={"device": path})
        for device in wanted.put:
            table.remove(device.path)  # `put` only adds, so a changed device is removed first.
            try:
                table.put(structs.replace(device, key=device.key or self._random(KEY_BYTES)))
            except InvalidRequest as error:
                log.error("cannot add an audit device", extra={"device": device.path, "reason": str(error)})  # noqa: TRY400
            else:
                log.info("applied a declared audit device", extra={"device": device.path})
        devices = table.all()
        node.propose(self._scope, view, self._on_result)
        self._broker.use(devices)
        node.publish(Event.RULES_CHANGED)

    def _on_result(self, result: ProposalResult) -> None:
        if result not in (ProposalResult.COMMITTED, ProposalResult.NOTHING):
            self._reconcile_later()

    def _reconcile_later(self) -> None:
        self._scope.spawn(self._retry())

    async def _retry(self) -> None:
        await asyncio.sleep(RETRY_SECONDS)
        self.reconcile()

    def _compare(self) -> None:
        """On a standby, warn if its blocks differ from the table in more than their files, which are each node's own."""
        table = AuditTable(self._node.reading().area(AREA_AUDIT))
        blocks = self._broker.blocks
        wanted = changes([each.with_file_of(blocks) for each in table.all()], blocks)
        paths = [*wanted.removed, *(device.path for device in wanted.put), *wanted.rejected]
        if paths:
            log.warning(
                "the audit blocks of this node differ from the devices in use; the leader's blocks apply",
                extra={"devices": ", ".join(paths)},
            )

"""Checks that every member can use an archive, before the archive's settings are stored.

An *archive* holds the cluster's backups, and its *place* is a bucket or a directory. The leader writes there, and any member
may become the leader. So each one runs a *probe*, which writes and reads small objects (`storage/archive/probe.py`).

* A member first reads the *sample*, an object of the leader's probe. That shows that both use the same place.
* A voter's failure rejects the settings if the place is new, or counts as new because it has lost the newest backups
  (`locations.py`). Any other failure is a warning, so that it blocks no urgent change.
* The settings have credentials, so the barrier encrypts them between members.
"""

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from msgspec import MsgspecError, Struct, msgpack, structs

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.cluster.replica import Peer
from conclave.core.local_node import LocalNode
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.objects import STEP_SECONDS_MAX
from conclave.storage.archive.probe import SAMPLE, probed
from conclave.storage.errors import ObjectStoreError, StorageError
from conclave.system.backup.archive_settings import ArchiveSettings
from conclave.system.backup.archiving.locations import open_archive
from conclave.system.backup.archiving.service import TRIAL_PREFIX
from conclave.tasks import together

RESPONSE_SECONDS_MAX: Final = STEP_SECONDS_MAX + 5
"""Long enough for a member to report that the store does not respond."""
SILENT_SECONDS_MAX: Final = 3.0
"""A member that has been silent for longer is not asked."""
NOT_SHARED: Final = "it does not find an object that the active node has just stored"
SHARE_DIRECTORY: Final = "mount the share on the leader and on all other nodes, and run them with the same user id"
_UNREACHABLE: Final = "does not respond"
_LOCATION: Final = hashlib.sha256(TRIAL_PREFIX).digest()
"""The barrier encrypts a value for a storage key. A message is not stored, so this stands in for that key."""


class TrialRequest(Struct, frozen=True, array_like=True):
    """The leader's settings and findings. Sent: new fields go last."""

    settings: ArchiveSettings
    sample: str  # the name of the leader's object


class TrialResponse(Struct, frozen=True, array_like=True):
    """A member's findings. Sent: new fields go last."""

    fault: str = ""
    warnings: tuple[str, ...] = ()


class Trial:
    """The leader's part, for one request."""

    def __init__(self, node: LocalNode) -> None:
        self.warnings: list[str] = []
        self._node = node

    async def run(self, archive: Archive, settings: ArchiveSettings) -> bool:
        """Try the place on all members, and return whether the store honours conditional writes.

        The caller marks a new place by an empty `settings.url`. Failures that reject nothing are added to `warnings`.

        Raises:
            InvalidRequest, ObjectStoreError: the place cannot be used.
        """
        async with probed(archive, is_append_only=settings.is_append_only) as found:
            self.warnings += found.warnings
            # The members probe without the limit of space, so that a full archive does not fail them. They must be asked
            # within this block, whose end deletes the sample.
            tried = structs.replace(settings, local_max_space=0, is_conditional=found.is_conditional)
            request = msgpack.encode(TrialRequest(tried, found.sample))
            message = TRIAL_PREFIX + self._node.reading().barrier.encrypt_record(_LOCATION, request)
            members = [peer for peer in self._node.membership.peers() if not peer.is_leader]
            faults = await together(self._ask(member, message) for member in members)
        advice = f"; {SHARE_DIRECTORY}" if settings.storage_type == "local" else ""
        is_new_place = not settings.url
        errors: list[str] = []
        for member, fault in zip(members, faults, strict=True):
            if not fault:
                continue
            sentence = f"the node {member.node_id} cannot use the archive: {fault}{advice}"
            if member.may_vote and is_new_place:
                errors.append(sentence)
            else:
                self.warnings.append(sentence)
        if errors:
            raise InvalidRequest(*errors)
        return found.is_conditional

    async def _ask(self, member: Peer, message: bytes) -> str:
        """Return why a member cannot use the archive; empty if it can. If it cannot be asked, warn and return "", too."""
        obstacle = _obstacle(member)
        if not obstacle:
            try:
                call = self._node.peers.call_member(member.node_id, message, timeout_seconds=RESPONSE_SECONDS_MAX)
                response = msgpack.decode(await call, type=TrialResponse)
            except ClusterError, MsgspecError:
                obstacle = _UNREACHABLE
            else:
                self.warnings += [each for each in response.warnings if each not in self.warnings]
                return response.fault
        self.warnings.append(
            f"the node {member.node_id} {obstacle}, so it has not tried the archive; write these settings again later"
        )
        return ""


def _obstacle(member: Peer) -> str:
    """Return why a member cannot be asked; empty if it can."""
    silent_seconds = member.last_contact_seconds
    if member.protocol is None or silent_seconds is None or silent_seconds > SILENT_SECONDS_MAX:
        return _UNREACHABLE
    return "is sealed" if member.is_sealed else ""


async def serve_trial(node: LocalNode, allowed_paths: Sequence[Path], message: bytes) -> bytes:
    """Handle the leader's message; raises `NotLeader` if this member cannot read it."""
    try:
        plain = node.reading().barrier.decrypt_record(_LOCATION, message.removeprefix(TRIAL_PREFIX))
        request = msgpack.decode(plain, type=TrialRequest)
    except (RequestError, StorageError, MsgspecError) as error:
        raise NotLeader("this node is sealed, or not up to date") from error
    try:
        response = await _try_as_member(await open_archive(request.settings, allowed_paths), request)
    except ObjectStoreError as error:
        response = TrialResponse(str(error))
    return msgpack.encode(response)


async def _try_as_member(archive: Archive, request: TrialRequest) -> TrialResponse:
    if await archive.store.read(request.sample) != SAMPLE:
        return TrialResponse(NOT_SHARED)
    async with probed(archive, is_append_only=request.settings.is_append_only) as found:
        is_weaker = request.settings.is_conditional and not found.is_conditional
        fault = "its writes are not conditional" if is_weaker else ""
        return TrialResponse(fault, warnings=tuple(found.warnings))

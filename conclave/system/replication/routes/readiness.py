"""sys/replication/dr/readiness: the checks of `conclave operator replication`. Not in Vault.

Before a cluster changes its role, the command asks whether it could serve certain data as the primary. The *requirements* of
that data are a cluster version, plugins and audit devices. The response lists the *problems* that the cluster would have.

Clusters never connect to each other: the primary writes to an *archive*, and its secondaries read that. So the command reads
the requirements of one cluster, and posts them to the other. The active node checks only its own plugins, files and
configuration.
"""

import asyncio
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.core.audit.broker import DEVICES_MAX, PROBE_SECONDS_MAX, AuditBroker, AuditTable, open_device
from conclave.core.audit.devices import DeviceBusy, DeviceFailed
from conclave.core.audit.file_device import DISCARD, STANDARD_STREAMS, check_file
from conclave.core.audit.options import destination
from conclave.core.background.job_runner import JobRunner
from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.request.namespace_routing import open_namespaces
from conclave.core.routing.mounts import BUILT_IN_TYPES
from conclave.core.state.view import AREA_AUDIT, StateView
from conclave.formats.files import exists, is_directory
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.sdk.listing import names_in
from conclave.sdk.registry import KINDS
from conclave.storage.errors import ObjectStoreError
from conclave.system.backup.archive_settings import ArchiveSettings, read_archives
from conclave.system.backup.archiving.service import Archives
from conclave.system.lifecycle.provided import Provided
lazy from conclave.engines.database.plugins import check_driver, plugins_in
lazy from conclave.storage.archive.probe import probed
lazy from conclave.system.backup.archiving.locations import open_archive
lazy from conclave.system.backup.setbacks.report import Kind
lazy from conclave.system.backup.setbacks.risks import find_risks

PLUGINS_MAX: Final = 1024
POLL_SECONDS: Final = 0.05
FINISH: Final = "upgrade all nodes, then run `conclave operator upgrade finish`"
_AT_ONCE: Final = 64
"""Mounts or connections examined before yielding to the event loop."""


class Requirements(Struct):
    """What a cluster's data needs from the nodes that serve it."""

    cluster_version: Annotated[
        int,
        Meta(description="The lowest version of the protocol between nodes that can read the other cluster's data."),
    ] = 0
    plugins: Annotated[list[str], Meta(description="The plugins in use, such as `auth/jwt`.")] = []
    audit_files: Annotated[
        list[str], Meta(description="The log files of the audit devices that were enabled through the API.")
    ] = []
    audit_blocks: Annotated[
        list[str], Meta(description="The paths of the audit devices that the configuration file declares.")
    ] = []


class ReadinessQuery(Struct):
    try_archive: Annotated[bool, Meta(description="Also write small test objects to the archive.")] = False


@dataclass
class ReadinessOperations:
    """The part of `sys/` that checks a cluster before it changes its role."""

    node: LocalNode
    jobs: JobRunner
    audit_broker: AuditBroker
    provided: Provided
    archives: Archives

    # This read changes no record. `writes=True` makes it run on the active node, whose plugins and files are checked.
    @operation("replication/dr/readiness", read=ReadinessQuery, writes=True, sudo=True, works=Works.ON_SECONDARY)
    async def read_readiness(self, ctx: RequestContext, body: ReadinessQuery) -> Response:
        """Show the `requirements` of this cluster's data, and the `problems` that it would have as the primary."""
        # The settings of the archive that replication uses; None without replication.
        settings = read_archives(ctx.view).get(self.node.role.archive)
        devices = AuditTable(ctx.view.area(AREA_AUDIT)).all()
        from_api = [device for device in devices if not device.is_declared]
        requirements = Requirements(
            cluster_version=self.node.membership.cluster_version(),
            plugins=await _plugins_in_use(ctx.view),
            audit_files=[destination("file", device.options) for device in from_api if device.type == "file"],
            audit_blocks=[device.path for device in devices if device.is_declared],
        )
        found = await self._readiness(ctx.view, requirements)
        # A node with `pause_jobs` runs a copy of a cluster, for a restore drill. It leaves the original's archive alone.
        if body.try_archive and settings and not self.jobs.is_paused:
            found["problems"] += await self._archive_problems(settings)
        return Response(found | {"requirements": structs.asdict(requirements)})

    @operation("replication/dr/readiness", update=Requirements, sudo=True, works=Works.ON_SECONDARY)
    async def check_readiness(self, ctx: RequestContext, body: Requirements) -> Response:
        """Show the `problems` that this cluster would have with the `requirements` of another one. Nothing changes."""
        if len(body.plugins) > PLUGINS_MAX or max(len(body.audit_files), len(body.audit_blocks)) > DEVICES_MAX:
            raise InvalidRequest(f"at most {PLUGINS_MAX} plugins and {DEVICES_MAX} audit devices can be checked")
        if any(plugin.partition("/")[0] not in KINDS for plugin in body.plugins):
            raise InvalidRequest("each of plugins must start with auth/, database/ or secret/")
        return Response(await self._readiness(ctx.view, body))

    async def _readiness(self, view: StateView, needed: Requirements) -> dict[str, Any]:
        membership = self.node.membership
        problems = list(self._node_problems(needed))
        for plugin in needed.plugins:
            problem = await _plugin_problem(view, plugin)
            if problem:
                problems.append(problem)
        problems += await self._audit_problems(view, needed)
        return {
            "cluster_version": membership.cluster_version(),
            "consensus_id": membership.cluster_id,
            "has_data": await _has_data(view),
            "nodes": {peer.node_id: {"healthy": peer.is_healthy} for peer in membership.peers()},
            "problems": problems,
            # With `is_lossless`, `find_risks` looks only for sealed namespaces.
            "sealed_namespaces": (await find_risks(self.node, is_lossless=True)).names(Kind.SEALED_NAMESPACES),
        }

    def _node_problems(self, needed: Requirements) -> Iterator[str]:
        if (version := self.node.membership.cluster_version()) < needed.cluster_version:
            yield f"the cluster version is {version}, but the data needs {needed.cluster_version}; {FINISH}"
        if self.jobs.is_paused:
            yield "the active node has pause_jobs, so it would neither revoke leases nor write the archive"

    async def _archive_problems(self, settings: ArchiveSettings) -> list[str]:
        """Try to write to the archive.

        A secondary only reads it. So read-only credentials or a read-only file system would otherwise show only when the
        secondary takes the archive over.
        """
        try:
            archive = await open_archive(settings, self.archives.allowed_paths)
            async with probed(archive, is_append_only=settings.is_append_only):
                return []
        except ObjectStoreError as error:
            return [f"the active node cannot write to the archive: {error}"]

    async def _audit_problems(self, view: StateView, needed: Requirements) -> list[str]:
        """Try the audit devices that this cluster would open as the primary.

        A secondary opens no device. Its promotion opens those that were enabled through the API, and those in the `audit`
        blocks of its own configuration.
        """
        blocks = {
            block["path"].strip("/") + "/": (block["type"], block["options"])
            for block in self.provided.sanitized_config.get("audit", ())
        }
        stored = AuditTable(view.area(AREA_AUDIT)).all()
        # A stored device that `is_declared` comes from an `audit` block, so only this node's own blocks stand for those.
        devices = blocks | {each.path: (each.type, each.options) for each in stored if not each.is_declared}
        forbidden = self.audit_broker.forbidden
        problems = [
            f"the active node has no audit block for {path!r}, so a promotion would remove that device"
            for path in needed.audit_blocks
            if path not in blocks
        ]
        for path, (kind, options) in devices.items():
            try:
                await asyncio.wait_for(asyncio.to_thread(_try_device, kind, options, forbidden), 2 * PROBE_SECONDS_MAX)
            except (DeviceFailed, InvalidRequest, OSError) as error:
                problems.append(f"the audit device {path!r} fails on the active node: {str(error) or 'it hangs'}")
        # The other cluster may have log files for which this one has no device yet.
        tried = {destination(kind, options) for kind, options in devices.values()}
        untried = sorted(set(needed.audit_files) - tried)
        unusable = [name for name in untried if not await asyncio.to_thread(_is_writable, name)]
        return problems + [f"the active node cannot write the audit log {name!r}" for name in unusable]


async def _has_data(view: StateView) -> bool:
    """Tell whether there are namespaces or mounts, except as `conclave setup` leaves them: no secret, and one user."""
    if any(view.namespaces.descendants(view.namespace)):
        return True
    of_setup = ["userpass", "kv-v2"]  # in the order of their paths
    added = (mount for mount in view.router.mounts if mount.engine_key not in BUILT_IN_TYPES)
    mounts = list(islice(added, len(of_setup) + 1))  # One more mount is enough to show a difference.
    # Any other set of mounts counts as data, unless it is empty.
    if [mount.engine_key for mount in mounts] != of_setup:
        return bool(mounts)
    logins, secrets = (view.mount_storage(mount.uuid) for mount in mounts)
    if secrets.exists("meta/") or secrets.exists("data/"):
        return True
    return len([name async for name in names_in(logins, "user")]) > 1


async def _plugins_in_use(root: StateView) -> list[str]:
    """Return the plugins of all mounts and database connections, except in sealed namespaces."""
    found = set()
    mounts = ((view, mount) for view in open_namespaces(root) for mount in view.router.mounts)
    async for view, mount in cooperatively(mounts, _AT_ONCE):
        if mount.engine_key not in BUILT_IN_TYPES:
            found.add(f"{'auth' if mount.is_auth else 'secret'}/{mount.engine_key}")
        if mount.type == "database":
            names = cooperatively(plugins_in(view.mount_storage(mount.uuid)), _AT_ONCE)
            found |= {f"database/{name}" async for name in names}
    return sorted(found)


async def _plugin_problem(view: StateView, plugin: str) -> str:
    """Import a plugin, and return why that fails; empty if it works."""
    kind, _, name = plugin.partition("/")
    try:
        if kind == "database":
            await asyncio.to_thread(check_driver, name)
        else:
            engines = view.methods if kind == "auth" else view.engines
            await engines.load(name)
            engines.require(name)
    except (RequestError, ModuleNotFoundError) as error:
        return f"{plugin}: {error}".replace("this node", "the active node")
    return ""


def _try_device(kind: str, options: Mapping[str, str], forbidden: Sequence[Path]) -> None:
    """Check a file, or connect to a socket. Nothing is written: a test record would break a chained audit log."""
    if kind == "file":
        check_file(destination(kind, options), forbidden)
        return
    with closing(open_device(kind, options, forbidden, PROBE_SECONDS_MAX)) as device:
        for _ in range(round(PROBE_SECONDS_MAX / POLL_SECONDS)):
            with suppress(DeviceBusy):  # The device is not ready yet, so it is checked again.
                device.check(has_failed=False)
                return
            time.sleep(POLL_SECONDS)
    raise TimeoutError


def _is_writable(name: str) -> bool:
    """Tell whether a device could write or create a file. A client names it, so it is never opened."""
    if name in (DISCARD, *STANDARD_STREAMS):
        return True
    path = Path(name).absolute()
    try:
        existing = next(filter(exists, (path, *path.parents)))  # the file, or else its nearest ancestor that exists
        if existing == path:
            return not is_directory(path) and os.access(path, os.W_OK)
        return is_directory(existing) and os.access(existing, os.W_OK)
    except OSError, ValueError:
        return False

"""Searches the audit logs of the whole cluster.

Each node writes only its own audit log. So the node with the client's request sends the query to every other member. Each
searches the files of its audit devices in a child process, and the results are combined here. Whatever may be missing from
the result, such as the log of a sealed member, becomes a sentence in `Found.incomplete`.

A message names no file: each member takes the devices from its own state. The barrier encrypts both directions, so a
sealed member can neither ask nor respond.
"""

import asyncio
import hashlib
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from subprocess import PIPE
from typing import Final
from weakref import WeakKeyDictionary

from msgspec import MsgspecError, msgpack

from conclave.audit_logs.search import process
from conclave.audit_logs.search.periods import to_second
from conclave.audit_logs.search.query import Found, Query, Rows
from conclave.cluster.errors import ClusterError, NotLeader
from conclave.cluster.replica import Peer
from conclave.core.audit.broker import AuditDevice, AuditTable
from conclave.core.audit.chain.table import CheckpointTable
from conclave.core.audit.hashing import hasher
from conclave.core.audit.options import is_jsonx
from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.state import versions
from conclave.core.state.view import AREA_AUDIT, StateView
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Operation
from conclave.sdk.errors import RequestError
from conclave.storage.errors import StorageError
from conclave.system.access.audit_search import SEARCH_PREFIX
from conclave.tasks import together

SECONDS_MAX: Final = 40.0
"""The time limit of a search. Clients wait for 60 seconds."""
SEARCHES_MAX: Final = 2
"""The searches that run on one node at a time; others wait."""
SETUP_NS_MAX: Final = 3600 * NANOSECONDS
"""A log that begins this soon after its cluster or its device counts as whole: a node logs only when it has clients."""
NOT_PERMITTED: Final = "The audit log was not searched: that needs sudo on sys/audit-search, in the root namespace."
_GRACE_SECONDS: Final = 3.0
"""Beyond the time limit, a node waits this long for its child process, and twice as long for another member."""
_SILENT_SECONDS_MAX: Final = 5.0
"""A member that was not heard from for longer is not asked."""
_LOCATION: Final = hashlib.sha256(SEARCH_PREFIX).digest()
"""The barrier binds each ciphertext to a storage key. The messages are not stored, so they use this fixed one."""
_turns: Final[WeakKeyDictionary[LocalNode, asyncio.Semaphore]] = WeakKeyDictionary()


async def search_cluster(node: LocalNode, ctx: RequestContext, query: Query, seconds: float = SECONDS_MAX) -> Found:
    """Search the logs of all members, if the client may use `sys/audit-search`. Every obstacle is in `incomplete`."""
    if not _may_search(ctx):
        return Found(incomplete=[NOT_PERMITTED])
    return await search_members(node, query, seconds)


def _may_search(ctx: RequestContext) -> bool:
    if ctx.token_record is None or ctx.token_record.namespace_id:
        return False
    at_root = RequestContext(ctx.plan, ctx.request, ctx.view.root, ctx.token_record, ctx.runtime)
    return permits(at_root, "sys/audit-search", Operation.READ, sudo=True)


async def search_members(node: LocalNode, query: Query, seconds: float) -> Found:
    """Do the same as `search_cluster` for a request that is already authorized."""
    devices = _devices(node.reading())
    incomplete = [
        f"Device {each.path} was not searched: it writes no file of JSON." for each in devices if not _file(each)
    ]
    if not any(map(_file, devices)):
        return Found(incomplete=incomplete or ["No audit device is enabled, so there is no log to search."])
    others = {peer.node_id: peer for peer in node.membership.peers() if peer.node_id != node.node_id}
    asked = (_ask(node, peer, query, seconds) for peer in others.values())
    results = await together([_search_here(node, query, seconds), *asked])
    parts = dict(zip([node.node_id, *others], results, strict=True))
    rows = Rows(query)
    for part in parts.values():
        for row in part.rows:
            rows.add(row)
        await asyncio.sleep(0)  # Each member can send thousands of rows.
    found = rows.found_in(parts.values())
    found.incomplete = [*incomplete, *found.incomplete, *_unlogged(node, parts, query.since_ns)]
    # `last_ns` is shown as the end of the searched period. That is now, even if the newest record is older.
    found.last_ns = max(found.last_ns, node.store.wall_ns())
    return found


def is_logged_as(view: StateView) -> Callable[[str], set[str]]:
    """Return a function that gives each form of an accessor or serial number that `Row.handle` may have.

    A log has either the value itself, or its hash with the key of that log's device.
    """
    hashers = [hasher(each.key) for each in _devices(view)]
    return lambda value: {value, *(hide(value) for hide in hashers)}


async def serve_search(node: LocalNode, message: bytes) -> bytes:
    """Handle another member's message; raises `NotLeader` if this member cannot read it."""
    try:
        plain = node.reading().barrier.decrypt_record(_LOCATION, message.removeprefix(SEARCH_PREFIX))
        query, seconds = msgpack.decode(plain, type=tuple[Query, float])
        found = await _search_here(node, query, seconds)
        return node.reading().barrier.encrypt_record(_LOCATION, msgpack.encode(found))
    except (RequestError, StorageError, MsgspecError) as error:
        raise NotLeader("this node is sealed, or not up to date") from error


async def _ask(node: LocalNode, peer: Peer, query: Query, seconds: float) -> Found:
    if peer.last_contact_seconds is not None and peer.last_contact_seconds > _SILENT_SECONDS_MAX:
        return _skipped(peer.node_id, "did not respond")
    message = SEARCH_PREFIX + node.reading().barrier.encrypt_record(_LOCATION, msgpack.encode((query, seconds)))
    try:
        response = await node.peers.call_member(peer.node_id, message, timeout_seconds=seconds + 2 * _GRACE_SECONDS)
        return msgpack.decode(node.reading().barrier.decrypt_record(_LOCATION, response), type=Found)
    except ClusterError, StorageError, MsgspecError:
        return _skipped(peer.node_id, "is sealed" if peer.is_sealed else "did not respond")


async def _search_here(node: LocalNode, query: Query, seconds: float) -> Found:
    # A device that the configuration declares writes to the file in this node's own `audit` block.
    devices = (each.with_file_of(node.audit_broker.blocks) for each in _devices(node.reading()))
    files = {each.path: _file(each) for each in devices if _file(each)}
    task = process.Task(query, node.node_id, files, time.monotonic() + seconds)
    try:
        async with asyncio.timeout(seconds + _GRACE_SECONDS), _turns.setdefault(node, asyncio.Semaphore(SEARCHES_MAX)):
            return msgpack.decode(await _run(msgpack.encode(task)), type=Found)
    except TimeoutError:
        return _skipped(node.node_id, "is too busy")
    except OSError, MsgspecError:
        return _skipped(node.node_id, "could not run the search")


async def _run(task: bytes) -> bytes:
    child = await asyncio.create_subprocess_exec(sys.executable, "-P", "-m", process.__name__, stdin=PIPE, stdout=PIPE)
    try:
        output, _ = await child.communicate(task)
        return output
    finally:
        with suppress(ProcessLookupError):
            child.kill()


def _skipped(node_id: str, obstacle: str) -> Found:
    return Found(incomplete=[f"Node {node_id} {obstacle}, so its log was not searched."])


def _unlogged(node: LocalNode, parts: dict[str, Found], since_ns: int) -> Iterator[str]:
    """Describe the time before each member's log, and the logs of former members."""
    view = node.reading()
    # The cluster was founded when its first version was installed. That is in the cluster's time, while logs have dates of
    # the wall clock; `ahead_ns` is the difference.
    founded_ns = min((each.installed_ns for each in versions.history(view)), default=view.now_ns) - view.ahead_ns
    yield from _late_starts(node, parts, since_ns, founded_ns)
    # The checkpoints of the audit logs are in the state, so they also name nodes that have left the cluster.
    logged = {each.node_id for each in CheckpointTable(view).all() if each.time_ns >= since_ns}
    former_members = logged - parts.keys()
    for name in sorted(former_members):
        yield f"Node {name} is no longer a member, so its log was not searched."
    # Raft keeps neither the name nor the time of a removal. So only a search of all time surely includes it.
    if node.membership.has_removed_members and since_ns <= founded_ns and not former_members:
        yield "A node was removed from the cluster, so its log was not searched."


def _late_starts(node: LocalNode, parts: dict[str, Found], since_ns: int, founded_ns: int) -> Iterator[str]:
    """Name the logs that start later than they should.

    Each should start by `since_ns`, the start of the searched period; 0 means all time. But if the oldest log begins when the
    cluster was founded or its device was enabled, no earlier record can exist. Then the other logs only have to start soon
    after that one. A part's `first_ns` is the time of its oldest record, or 0 if it has none.
    """
    expected_ns = since_ns
    with_records = [part for part in parts.values() if part.first_ns]
    oldest = min(with_records, key=lambda part: part.first_ns, default=Found())
    starts_with_cluster = oldest.first_ns <= founded_ns + SETUP_NS_MAX
    # `enabled_ns` is set only if the oldest record is the test that a new device writes.
    starts_with_device = bool(oldest.enabled_ns)
    if oldest.first_ns > since_ns and (starts_with_device or starts_with_cluster):
        expected_ns = oldest.first_ns + SETUP_NS_MAX
        # A search of all time lacks nothing if the log begins with the cluster. Otherwise, say where the log begins.
        is_whole_history = not since_ns and starts_with_cluster
        if not is_whole_history:
            yield f"There is no log before {to_second(oldest.first_ns)}."
    for name, part in sorted(parts.items()):
        # A part without records that has a sentence in `incomplete`, such as that of a sealed member, is reported already.
        is_empty = not part.first_ns and not part.incomplete
        if part.first_ns > expected_ns:
            yield f"There is no log before {to_second(part.first_ns)} of node {name}, or of a node that it replaced."
        elif is_empty and node.store.wall_ns() > expected_ns:
            yield f"The log of node {name} is empty."


def _devices(view: StateView) -> list[AuditDevice]:
    return AuditTable(view.root.area(AREA_AUDIT)).all()


def _file(device: AuditDevice) -> str:
    """Return the path of a device's log; "" if it cannot be searched, because it is no file, or not JSON."""
    return "" if is_jsonx(device.options) else device.file

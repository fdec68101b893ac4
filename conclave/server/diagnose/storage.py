"""Checks of the data directory, and of the cluster that its state describes.

They belong to `operator diagnose`. Each check gets the configuration and the `name` under which its results are shown;
`checks.py` lists them.

A server may be running meanwhile. So the state is opened as a *guest*, which only reads, as a worker process does. The log is
not opened, because that would repair it.
"""

import contextlib
import os
import socket
import stat
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from conclave.cluster.membership.records import MembershipRecord, decode_record
from conclave.config.addresses import join, split
from conclave.config.schema import ExternalStorage, RaftStorage, ServerConfig
from conclave.formats.files import exists
from conclave.server.diagnose import external_store
from conclave.server.diagnose.machine import write_problem
from conclave.server.diagnose.results import Result, Status
from conclave.server.options import StartFailed
from conclave.server.sockets import join_targets, node_addresses
from conclave.server.storages import advice_on_corruption, lone_node_problem, require_no_data_of_vault
from conclave.storage.barrier.seal import SEAL_CONFIG_KEY, SealConfig
from conclave.storage.environment import LMDB_FILE
from conclave.storage.errors import NotCreated, StorageError, is_corruption
from conclave.storage.state.store import LmdbState, verify_unless_open

BACKEND: Final = "Create Storage Backend"
CONNECT_SECONDS_MAX: Final = 2.0
VOTERS_MAX: Final = 7
"""More voters make writes slower, and hardly add safety."""


class Stored(NamedTuple):
    """What a state shows without keys; empty for a new node."""

    membership: MembershipRecord = MembershipRecord()
    seal: SealConfig | None = None


def read_state(config: ServerConfig) -> Stored:
    """Read a node's state.

    Raises:
        OSError, StorageError, ValueError: it is unreadable or corrupt.
    """
    if config.storage.data_directory is None:
        return Stored()
    directory = config.storage.data_directory / "state"
    if not exists(directory / LMDB_FILE):
        return Stored()
    verify_unless_open(directory)
    try:
        state = LmdbState(directory, is_guest=True)
    except NotCreated:  # The server is starting for the first time, or was stopped then.
        return Stored()
    with contextlib.closing(state):
        seal = state.get(SEAL_CONFIG_KEY)
        membership = decode_record(state.membership) if state.membership else MembershipRecord()
        return Stored(membership, None if seal is None else SealConfig.decode(seal))


def known_state(config: ServerConfig) -> Stored:
    """Read a node's state. An unreadable state counts as empty, because `backend` reports it."""
    try:
        return read_state(config)
    except OSError, StorageError, ValueError:
        return Stored()


def backend(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check that the data directory can be used, and its state be read; or the same of an external store."""
    if isinstance(config.storage, ExternalStorage):
        yield from external_store.check(config.storage, name)
        return
    directory = config.storage.data_directory
    if directory is None:
        yield Result(name, Status.WARN, "all data is lost when the server stops", 'Use storage "raft".')
        return
    try:
        require_no_data_of_vault(directory)
    except StartFailed as error:
        yield Result(name, Status.FAIL, str(error))
        return
    problems = (write_problem(each, creates_directories=True) for each in (directory / "log", directory / "state"))
    if problem := next(filter(None, problems), ""):
        yield Result(name, Status.FAIL, problem, "Run this command as the server's user, who must own the directory.")
        return
    try:
        membership = read_state(config).membership
    except StorageError as error:
        advice = f"; {advice_on_corruption(config.storage)}" if is_corruption(error) else ""
        yield Result(name, Status.FAIL, f"the state in {directory} cannot be opened: {error}{advice}")
        return
    # The state is readable. The remaining checks compare its members with the configuration.
    node_id = config.storage.node_id if isinstance(config.storage, RaftStorage) else ""
    if problem := lone_node_problem(config.storage, membership):
        yield Result(name, Status.FAIL, problem)
    elif not membership.members:
        yield Result(name, Status.OK, f"{directory} has no data of a cluster yet")
    elif node_id and membership.named(node_id) is None:
        members = ", ".join(member.node_id for member in membership.members)
        advice = "Correct node_id. If this node was removed, wipe its data directory and let it join again."
        yield Result(name, Status.FAIL, f"node_id {node_id!r} is none of the members in {directory}: {members}", advice)
    else:
        yield Result(name, Status.OK, f"the state in {directory} is readable")


def permissions(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check that the data directory is private, and belongs to this user."""
    directory = config.storage.data_directory
    if directory is None or not os.access(directory, os.F_OK):
        yield Result(name, Status.SKIPPED, "there is no data directory")
        return
    found = directory.stat()
    if found.st_mode & (stat.S_IRWXO | stat.S_IWGRP):
        yield Result(name, Status.WARN, f"{directory} has the mode {stat.filemode(found.st_mode)}", "Use chmod 700.")
    elif found.st_uid != os.geteuid():
        advice = "Run this command as the server's user: the results are those of the user who runs it."
        yield Result(name, Status.WARN, f"{directory} belongs to another user ({found.st_uid})", advice)
    else:
        yield Result(name, Status.OK)


def quorum(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check the number of voters, and that this node can connect to enough of them."""
    if not isinstance(config.storage, RaftStorage):
        yield Result(name, Status.SKIPPED, f'storage "{config.storage.name}" needs no quorum of nodes')
        return
    record = known_state(config).membership
    voters = [member for member in record.members if record.is_voter(member.raft_id)]
    if not voters:
        yield Result(name, Status.SKIPPED, "this node does not belong to a cluster yet")
        return
    if len(voters) == 1 or len(voters) % 2 == 0 or len(voters) > VOTERS_MAX:
        yield Result(name, Status.WARN, f"the number of voters is {len(voters)}", "Use 3, 5 or 7 voters.")
    own_id = config.storage.node_id
    _, own_address = _own_addresses(config)
    others = [each for each in voters if each.node_id != own_id and each.cluster_address != own_address]
    reasons = _connect([member.cluster_address for member in others])
    missing = [f"{each.node_id} at {reason}" for each, reason in zip(others, reasons, strict=True) if reason]
    reached = len(voters) - len(missing)  # If this node is a voter, it counts as reached.
    needed = len(voters) // 2 + 1
    message = "; ".join([f"{reached} of {len(voters)} voters are reachable, and a quorum needs {needed}", *missing])
    if missing:
        advice = "Start these nodes, and check that their cluster ports are open."
        yield Result(name, Status.FAIL if reached < needed else Status.WARN, message, advice)
    elif others:
        yield Result(name, Status.OK, message)


def retry_join(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check the files of the `retry_join` blocks, and that their nodes accept connections."""
    own_api_address, _ = _own_addresses(config)
    others = [each for each in join_targets(config) if each.leader_api_address != own_api_address]
    urls = [urlsplit(each.leader_api_address) for each in others]
    addresses = []
    for url in urls:
        default_port = 443 if url.scheme == "https" else 80
        addresses.append(join(url.hostname or "", url.port or default_port))
    for address, reason in zip(addresses, _connect(addresses), strict=True):
        if reason:
            yield Result(name, Status.WARN, reason)
        else:
            yield Result(name, Status.OK, f"{address} accepts connections")


def _own_addresses(config: ServerConfig) -> tuple[str, str]:
    """Return this node's API address and cluster address; empty ones if the configuration does not yield them."""
    try:
        where = node_addresses(config)
    except StartFailed:  # The checks of the listeners report this.
        return "", ""
    return where.api, where.cluster


def _connect(addresses: Sequence[str]) -> list[str]:
    """Return for each "host:port" why it accepts no connection; "" if it does."""

    def attempt(address: str) -> str:
        try:
            socket.create_connection(split(address), CONNECT_SECONDS_MAX).close()
        except OSError as error:
            return f"{address}: {(error.strerror or str(error)).lower()}"
        return ""

    with ThreadPoolExecutor(VOTERS_MAX) as threads:
        return list(threads.map(attempt, addresses))

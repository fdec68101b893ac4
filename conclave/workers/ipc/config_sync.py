"""Config sync: how the main process gives a worker the keys and settings that it needs.

After each change, the main process sends a complete `WorkerConfig` over a private socket. Only the rate limits are sent as
changes. Each configuration has a rising number, its *generation*. A frame has the generation and the length (8 bytes each),
and then the pickled configuration.

A seal, a new certificate or a new audit device must take effect in all processes at the same moment. So after sending a
configuration, the main process shows its generation in the *lease page*, the shared memory of `lease_page.py`. A worker that
finds a newer generation there than its own waits for that configuration before it reads a request.

Workers get the keyring, but neither the root key nor the unseal key.
"""

import pickle
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from conclave.api.listener import ListenerState
from conclave.config.schema import Traces
from conclave.core.audit.broker import AuditDevice
from conclave.core.node.vault import Vault
from conclave.core.quotas.rate_limits import LimitChanges
from conclave.core.state.cluster_settings import QuotaSettings
from conclave.core.state.http_settings import HttpSettings
from conclave.sdk.registry import EntryPoint
from conclave.storage.barrier.keyring import Keyring
from conclave.workers.ipc.channel import LENGTH_BYTES


class VaultRules(Struct, frozen=True):
    """The part of a worker's configuration that comes from the core."""

    keyring: Keyring | None  # None: relay every request
    namespace_keys: Mapping[str, bytes]
    audit_devices: Sequence[AuditDevice]
    rate_limits: LimitChanges
    quota_settings: QuotaSettings
    http: HttpSettings
    default_lease_ttl_seconds: int
    max_lease_ttl_seconds: int
    records_uses: bool = False  # whether reads of secrets and uses of roles are recorded
    # The lowest protocol that a member may run; 0 if the worker may not serve. During an upgrade, it is below this program's
    # `PROTOCOL`, and can rise at any time. So a worker relies on it only if it equals `PROTOCOL`. Otherwise the worker leaves
    # each request that asks for the cluster's version to the main process.
    cluster_version: int = 0
    leader_address: str = ""  # empty if no leader is known
    engine_ids: frozenset[tuple[bool, str]] = frozenset()  # `is_auth` and key of each engine to import

    def __repr__(self) -> str:
        return "VaultRules()"  # The default would show the keys.


class WorkerConfig(Struct, frozen=True):
    """Everything that a worker must know besides the state."""

    rules: VaultRules
    listeners: Sequence[ListenerState]
    state_directory: Path
    log_level: int
    cache_bytes: int
    plugins: Sequence[EntryPoint] = ()
    traces: tuple[Traces, str] | None = None  # the settings of tracing, and the node's id
    prepares_writes: bool = True  # if not, the worker prepares only costly writes

    def __repr__(self) -> str:
        return "WorkerConfig()"


def rules_of(vault: Vault, known_revision: int | None = None) -> VaultRules:
    """Return a node's current keys and settings.

    Of the rate limits, it has only the changes after `known_revision`, which the worker has already; all of them for None.
    """
    devices = vault.audit_broker.devices
    pipeline = vault.pipeline
    leader = vault.replica.leader
    # A worker gets no keyring, and so relays every request, if the list of audit devices cannot be read, if the node may
    # not serve its state now (`core/state/gate.py`), or if the cluster is a DR secondary.
    may_serve = devices is not None and vault.store.gate.is_serving and not vault.role.is_secondary
    return VaultRules(
        keyring=vault.keys.barrier.keyring if vault.keys and may_serve else None,
        namespace_keys=dict(pipeline.namespace_keys),
        audit_devices=devices or (),
        rate_limits=vault.rate_limiter.changes_since(known_revision),
        quota_settings=vault.rate_limiter.settings,
        http=vault.http_rules.settings,
        default_lease_ttl_seconds=pipeline.limits.default_lease_ttl_seconds,
        max_lease_ttl_seconds=pipeline.limits.max_lease_ttl_seconds,
        records_uses=pipeline.runtime.uses is not None,
        cluster_version=vault.membership.cluster_version() if may_serve else 0,
        leader_address="" if leader is None else leader.api_address.rstrip("/"),
        engine_ids=vault.rules.engine_ids,
    )


def encode(generation: int, config: WorkerConfig) -> bytes:
    """Return the frame of a configuration."""
    data = pickle.dumps(config)
    return generation.to_bytes(LENGTH_BYTES) + len(data).to_bytes(LENGTH_BYTES) + data


def receive(source: socket.socket) -> tuple[int, WorkerConfig]:
    """Wait for the next configuration, and return it with its generation.

    Raises:
        ConnectionError: the main process has ended.
    """
    generation, length = (int.from_bytes(_exactly(source, LENGTH_BYTES)) for _ in range(2))
    return generation, from_main(_exactly(source, length), WorkerConfig)


def from_main[T](data: bytes | bytearray, kind: type[T]) -> T:
    """Return an object that the main process has pickled."""
    found = pickle.loads(data)  # noqa: S301  (from the parent, over a socket without a name)
    assert isinstance(found, kind), "both processes run the same program"
    return found


def _exactly(source: socket.socket, length: int) -> bytearray:
    data = bytearray()
    while len(data) < length:
        piece = source.recv(length - len(data))
        if not piece:
            raise ConnectionError("the main process has ended")
        data += piece
    return data

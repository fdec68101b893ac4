"""Converts the configuration to the settings of the server's parts. `sockets.py` does this for addresses and listeners."""

import contextlib
import json
import math
import os
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import conclave
from conclave import revision
from conclave.cluster.node.node import NodeSettings
from conclave.config.addresses import Addresses
from conclave.config.schema import Listener, RaftStorage, ServerConfig
from conclave.core.audit.broker import AuditDevice
from conclave.core.login.lockout import Lockouts
from conclave.core.routing.mounts import LockoutSettings
from conclave.formats.files import is_directory
from conclave.system.backup.schedule import Schedule
from conclave.system.lifecycle.info import NodeInfo
from conclave.system.lifecycle.provided import Diagnostics

SETUP_STATE: Final = "setup.state"
"""The file in which `conclave setup` records its progress, beside the configuration (`setup/progress.py`)."""


def node_settings(config: ServerConfig) -> NodeSettings:
    """Return this node's settings for consensus."""
    if not isinstance(storage := config.storage, RaftStorage):
        return NodeSettings()
    return NodeSettings(float(storage.performance_multiplier or 1), confirms_reads=storage.confirm_reads)


def snapshot_schedule(config: ServerConfig) -> Schedule | None:
    """Return the schedule of snapshots; None if no directory for them is configured."""
    wanted = config.snapshots
    return Schedule(Path(wanted.path), wanted.interval_seconds, wanted.retain) if wanted.path else None


def declared_devices(config: ServerConfig) -> list[AuditDevice]:
    """Return the audit devices of a configuration. They have no `key` for hashing yet."""
    return [
        AuditDevice(
            path=device.path.strip("/") + "/",
            type=device.type,
            description=device.description,
            options=dict(device.options),
            key=b"",
            is_local=device.local,
            is_declared=True,
        )
        for device in config.audit
    ]


def is_invited(config_paths: Iterable[str]) -> bool:
    """Tell whether `setup -join` has written this configuration, so that its `retry_join` names the inviting cluster.

    An invited node joins no other cluster. The evidence is an `admission` in the file `SETUP_STATE`. If that file exists but
    cannot be read, as under systemd, the node counts as invited, because `setup` writes `retry_join` only for an invitation.
    """
    for path in map(Path, config_paths):
        file = (path if is_directory(path) else path.parent) / SETUP_STATE
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
            if not os.access(file, os.F_OK) or json.loads(file.read_bytes())["admission"] is None:
                continue
        return True  # The file has an admission, or reading it has failed.
    return False


def node_info(config: ServerConfig, where: Addresses, node_id: str) -> NodeInfo:
    """Return this node's data for clients and peers."""
    found = revision.find()
    return NodeInfo(
        node_id=node_id,
        api_address=where.api,
        hostname=socket.gethostname(),
        version=conclave.SERVED_VERSION,
        health_version=config.health_version,
        cluster_name=config.cluster_name,
        storage_type=config.storage.name,
        takes_joins=config.storage.takes_joins,
        is_ha=config.storage.is_ha,
        is_tls_managed=any(isinstance(each, Listener) and each.tls_managed for each in config.listener),
        seal_blocks=config.seal,
        commit_date=conclave.BUILD_DATE if found is None else found.date,
    )


def lockouts(config: ServerConfig) -> Lockouts:
    """Return the counter of failed logins."""
    configured = {
        name: LockoutSettings(
            threshold=each.lockout_threshold,
            duration_seconds=math.ceil(each.lockout_duration_seconds),
            counter_reset_seconds=math.ceil(each.lockout_counter_reset_seconds),
            is_disabled=each.disable_lockout,
        )
        for name, each in config.user_lockout.items()
    }
    return Lockouts(configured, is_disabled=config.disable_user_lockout)


def diagnostics(config: ServerConfig) -> Diagnostics:
    """Return the enabled diagnostic paths."""
    return Diagnostics(introspection=config.introspection_endpoint, raw_storage=config.raw_storage_endpoint)

"""Reads the status for the cluster's page from the API, with as few audited calls as possible.

`public_status` reads the part that needs no token. `rights_of` finds the token's *rights*: the parts and buttons of the page
that it may use. `with_details` then reads only the parts for which the token has the right.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Any, Final

import msgspec

from conclave.sdk.errors import NotFound, PermissionDenied, TooManyRequests, Unavailable
from conclave.status.facts import Requests, Status, status_of
from conclave.tasks import together
from conclave.ui import navigation, session
from conclave.ui.client import ApiClient, encode_json

MEMBERS_PATH: Final = "sys/storage/raft/members"
RIGHTS: Final = {
    "status": ("sys/cluster-status", ("read",)),
    "members": (MEMBERS_PATH, ("read",)),
    "metrics": ("sys/metrics", ("read",)),
    "audit": ("sys/audit", ("read", "sudo")),
    "snapshot": ("sys/storage/raft/snapshot", ("read",)),
    "recovery": (navigation.LOADED_SNAPSHOTS, ("list", "sudo")),
    "backups": (navigation.NEW_ARCHIVE, ("update", "sudo")),
    "remove": ("sys/storage/raft/remove-peer", ("update",)),
    "step-down": ("sys/step-down", ("update", "sudo")),
    "seal": ("sys/seal", ("update", "sudo")),
}
"""The parts and buttons of the page, each with its path and all capabilities that it needs."""


async def rights_of(api: ApiClient) -> set[str]:
    """Return the names of the token's rights.

    A token that may not query its capabilities is offered all rights if it can list the members, and otherwise none.
    """
    permissions = await api.permissions(path for path, _ in RIGHTS.values())
    if not permissions.is_known and not await _try_read(api, MEMBERS_PATH):
        return set()
    return {name for name, (path, needed) in RIGHTS.items() if all(permissions.allows(path, each) for each in needed)}


async def public_status(api: ApiClient) -> Status:
    """Return what every client may know. These calls need no quorum, and are not audited."""
    seal = await api.read("sys/seal-status")
    health = await api.read("sys/health")
    status = status_of(seal, health, await _try_read(api, "sys/leader") or {})
    is_replicated = status.has_leader and status.replication.mode in ("primary", "secondary")
    if not is_replicated:
        return status
    replication = await _try_read(api, "sys/replication/dr/status")
    if not replication:
        return status
    return status.with_details({"replication": _with_plain_numbers(replication)})


async def with_details(api: ApiClient, status: Status, rights: Collection[str]) -> Status:
    """Return the status with the parts that these rights allow.

    Nothing is read while there is no leader. The API accepts no token then, because the token may have been revoked.

    Raises:
        RequestError: the token is invalid, or this node is sealed.
    """

    async def read(name: str) -> dict[str, Any] | None:
        if name not in rights or not status.has_leader:
            return None
        path, _ = RIGHTS[name]
        return await _try_read(api, path)

    async def details() -> dict[str, Any] | None:
        return await read("status") or await read("members")

    listed, metrics, devices = await together([details(), read("metrics"), read("audit")])
    return replace(
        status.with_details(_with_plain_numbers(listed or {})),
        address=status.leader_address,
        replication=status.replication,  # Keep that of `public_status`, which has the lag of a primary.
        requests=_requests(metrics) if metrics else None,
        has_audit_device=None if devices is None else bool(devices),
    )


def _with_plain_numbers(data: dict[str, Any]) -> Any:
    """Return a response's data with floats in place of `ApiClient`'s decimals, which `Status.with_details` cannot encode."""
    return msgspec.json.decode(encode_json(data))


def _requests(metrics: dict[str, Any]) -> Requests:
    summary = next(each for each in metrics["Samples"] if each["Name"] == "vault.core.handle_request")
    return Requests(summary["Count"], float(summary["Sum"]))


async def _try_read(api: ApiClient, path: str) -> dict[str, Any] | None:
    """Return None for a part that is denied or unavailable, so that the page shows the others."""
    try:
        return await api.read(path)
    except (NotFound, PermissionDenied, TooManyRequests, Unavailable) as error:
        if session.is_invalid_token(error):
            raise
        return None

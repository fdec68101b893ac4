"""Hides fields of the responses that need no token, for listeners with `redact_…`. A client with a valid token sees them.

Each of those options selects one group of fields below, and the listener puts their names into `Request.redacted`.

Source: Vault's page "TCP listener"; responses measured on a real server.
"""

from typing import Any, Final

from conclave.cluster.health import Check
from conclave.core.context.permissions import find_token
from conclave.core.local_node import LocalNode
from conclave.sdk.engine import Request
from conclave.storage.errors import StorageError

ADDRESSES: Final = ("leader_address", "leader_cluster_address")
CLUSTER_NAME: Final = ("cluster_name",)
VERSION: Final = ("version", "build_date", "commit_date")
_WITHOUT_ADDRESSES: Final = {Check.JOIN.label: {"message": "this node cannot join; its log has the reason"}}
"""A response's `conditions` are the node's faults. This replaces the message of each one that can contain addresses."""


def redacted(data: dict[str, Any], request: Request, node: LocalNode) -> dict[str, Any]:
    """Return a response for the request's client: hidden fields are empty, and the cluster's name is left out."""
    hidden = request.redacted
    if not hidden or _has_valid_token(request, node):
        return data
    hides_addresses = ADDRESSES[0] in hidden  # The fields of a group are hidden together, so one stands for all.
    if hides_addresses and "conditions" in data:
        data = data | {"conditions": [each | _WITHOUT_ADDRESSES.get(each["name"], {}) for each in data["conditions"]]}
    shown: dict[str, Any] = {}
    for name, value in data.items():
        if name not in hidden:
            shown[name] = value
        elif name not in CLUSTER_NAME:
            shown[name] = ""
    return shown


def _has_valid_token(request: Request, node: LocalNode) -> bool:
    if not request.token or (view := node.reading_if_unsealed()) is None:
        return False
    try:
        return find_token(view, request.token) is not None
    except StorageError:  # these paths must respond on a corrupt node, too
        return False

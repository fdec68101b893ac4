"""How far a node has come in its setup, and which page it needs next: initialize, join a cluster, or unseal.

The query parameter `next` is the address that the person wanted at first. Each page of the setup passes it on, and the last
one leads there.
"""

from typing import Any, Final, NamedTuple

from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.status.facts import JOINING_STORAGES
from conclave.ui.addresses import UNSEAL_PATH, own_address
from conclave.ui.client import ApiClient
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount

INIT_PATH: Final = "sys/init"
JOIN_PATH: Final = "sys/storage/raft/join"
SYSTEM: Final = Mount(SYSTEM_PATH, "system")


class Progress(NamedTuple):
    """The responses of `sys/seal-status` and `sys/storage/raft/join-status`."""

    seal: dict[str, Any]
    stage: str  # of a join: "none", "contacting", "contacted", "catching-up" or "member"

    @property
    def is_automatic(self) -> bool:
        """Whether a key service unseals this node."""
        return bool(self.seal["recovery_seal"])

    @property
    def takes_joins(self) -> bool:
        """Whether this node can join a cluster."""
        return self.seal["storage_type"] in JOINING_STORAGES

    @property
    def takes_shares(self) -> bool:
        """Whether entering a share can help now."""
        is_busy = self.stage == "catching-up" or self.seal["removed_from_cluster"]
        threshold = self.seal["t"]  # the number of shares that are needed; 0 if none are known
        return bool(self.seal["sealed"] and threshold and not is_busy)


def node_api(ctx: PageContext) -> ApiClient:
    """Return the client for paths about this node."""
    return ctx.api.using(namespace="")


async def progress_of(ctx: PageContext) -> Progress:
    api = node_api(ctx)
    seal_status = await api.read("sys/seal-status")
    join_status = await api.read(f"{JOIN_PATH}-status")
    return Progress(seal_status, join_status["stage"])


def step_address(ctx: PageContext, path: str, **query: str) -> str:
    """Return the address of another page of the setup."""
    return ctx.url(path, **query, next=own_address(ctx.query.get("next", ""), default=""))


def address_after(ctx: PageContext, progress: Progress, path: str) -> str:
    """Return the address that the node needs instead of the page at this path; empty if that page is right."""
    if not progress.seal["initialized"]:
        is_useless = path == UNSEAL_PATH or (path == JOIN_PATH and not progress.takes_joins)
        return step_address(ctx, INIT_PATH) if is_useless else ""
    if path == JOIN_PATH and progress.stage == "contacted":
        return ""  # The node is no member yet, and can choose another cluster.
    if progress.seal["sealed"] or ctx.is_sealed:  # a worker learns of the unsealing slightly later
        return "" if path == UNSEAL_PATH else step_address(ctx, UNSEAL_PATH)
    return own_address(ctx.query.get("next", ""), default=ctx.url(""))

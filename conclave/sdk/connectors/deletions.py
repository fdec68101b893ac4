"""The deletion of a *connection*: an engine's stored settings for reaching an external system, such as a database.

Its leases are revoked first. Without the connection, the engine could no longer remove their credentials from that system.
"""

from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Annotated

from msgspec import Meta, Struct

from conclave.sdk.engine import MountContext


class ConnectionDeletion(Struct):
    """The fields of a request that deletes a connection."""

    keep_leases: Annotated[
        bool,
        Meta(description="Do not revoke its leases. Their credentials work until the connection is written again."),
    ] = False

    def revoking(self, ctx: MountContext, target: str) -> AbstractAsyncContextManager[None]:
        """Return a context manager for the step that deletes the connection.

        Unless `keep_leases` is set, it revokes the leases on entry, and lets no new one begin until its block ends
        (`MountContext.without_leases`).

        Args:
            target: the name by which the engine's leases refer to this connection.
        """
        if self.keep_leases:
            return nullcontext()
        return ctx.without_leases(target)

"""sys/replication/dr/secondary: pairing this cluster with a primary. `system/replication/activation.py` does the work.

A *secondary* is a cluster that keeps a copy of its *primary*'s state, for disaster recovery (DR). It loads that state from
the primary's archive. Pairing takes three requests: `generate-public-key` here, `primary/secondary-token` on the primary,
and `enable` here, with the *activation token* that the primary has returned.

Source: Vault's API page "/sys/replication/dr". The report of discarded writes is an addition.
"""

import asyncio
import logging
from dataclasses import dataclass
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.state.loss import require_no_stop
from conclave.core.state.role import Mode
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.sdk.fields.marks import confidential
from conclave.storage.errors import ObjectStoreError, StorageError
from conclave.system.backup.archive_settings import read_archives
from conclave.system.replication.service import Replication
lazy from conclave.system.backup.archiving.locations import NOT_ALLOWED
lazy from conclave.system.replication.activation import activate, generate_key
lazy from conclave.system.replication.failback import Discarded, last_discarded

log = logging.getLogger(__name__)

NOT_WRAPPED: Final = "a DR secondary cannot wrap responses"
OWN_ARCHIVES: Final = (
    "This cluster had archives: {names}. One with the name or place of the primary's archive is replaced. "
    "The others continue with the primary's data, and their retention deletes the earlier backups."
)
NOT_LOADED: Final = "cannot load the primary's archive, and nothing has changed in this cluster: {error}"


class KeyRequest(Struct):
    reuse: Annotated[
        bool,
        Meta(
            description="Return the key that the primary already knows, so that a new activation token keeps the "
            "current pairing."
        ),
    ] = False


class Activation(Struct):
    token: Annotated[str, Meta(description="From `sys/replication/dr/primary/secondary-token`."), confidential()]


@dataclass
class SecondaryOperations:
    """The part of `sys/` that pairs a secondary."""

    replication: Replication

    @operation("replication/dr/secondary/generate-public-key", update=KeyRequest, sudo=True, works=Works.ON_SECONDARY)
    def generate_secondary_key(self, ctx: RequestContext, body: KeyRequest) -> Response:
        """Create the public key for `primary/secondary-token`, which encrypts this cluster's activation token with it."""
        if self.replication.is_changing:  # A token for a new key would revoke the pairing that is being loaded.
            raise Unavailable("an earlier pairing or promotion of this cluster is still in progress")
        return Response({"secondary_public_key": generate_key(self.replication.vault, ctx.view, may_reuse=body.reuse)})

    @operation(
        "replication/dr/secondary/enable", update=Activation, sudo=True, calls_outside=True, works=Works.ON_SECONDARY
    )
    async def enable_secondary(self, ctx: RequestContext, body: Activation) -> Response:
        """Make this single-node cluster a secondary. The primary's data and tokens replace its own; its seal stays."""
        require_no_stop(ctx.view)  # A cluster that has stopped after losing writes accepts only repairs.
        if names := sorted(read_archives(ctx.view)):
            ctx.warn(OWN_ARCHIVES.format(names=", ".join(names)))
        report = await self._activate(ctx, body.token, required_mode=Mode.DISABLED)
        return Response(warnings=report.warnings)

    @operation(
        "replication/dr/secondary/update-primary",
        update=Activation,
        sudo=True,
        calls_outside=True,
        works=Works.ON_SECONDARY,
    )
    async def update_primary(self, ctx: RequestContext, body: Activation) -> Response:
        """Follow another primary. Local writes that the new primary lacks are saved as a snapshot, reported and discarded."""
        return await self._activate(ctx, body.token, required_mode=Mode.SECONDARY)

    @operation("replication/dr/secondary/discarded", read=True, sudo=True, works=Works.ON_SECONDARY)
    def read_discarded(self, ctx: RequestContext) -> Response:
        """Repeat the last response of `update-primary` that reported discarded writes."""
        return last_discarded(ctx.view).response()

    async def _activate(self, ctx: RequestContext, token: str, *, required_mode: Mode) -> Response:
        """Load the primary's state, and report the discarded writes. This cluster must be in `required_mode` beforehand."""
        if ctx.request.wrap_ttl_seconds:
            raise InvalidRequest(NOT_WRAPPED)
        work: asyncio.Task[Discarded] = self.replication.vault.spawn(activate(self.replication, token, required_mode))
        work.add_done_callback(_log_failure)
        try:  # A large state takes longer than a request may. The shield lets the work go on after the request's deadline.
            discarded = await asyncio.shield(work)
        except StorageError as error:
            # The archive's store may recover, but a path outside `allowed_paths` needs another configuration.
            is_transient = isinstance(error, ObjectStoreError) and str(error) != NOT_ALLOWED
            raise (Unavailable if is_transient else InvalidRequest)(NOT_LOADED.format(error=error)) from error
        assert ctx.attempt is not None, "the leader executes writes"
        # Usually the pipeline runs one last step after the handler, and adds the warnings. That step would need the client's
        # token, which the new state may lack. So the request counts as concluded, and the warnings are added here.
        ctx.attempt.is_concluded = True
        return structs.replace(discarded, warnings=[*discarded.warnings, *map(str, ctx.warnings)]).response()


def _log_failure(work: asyncio.Task[object]) -> None:
    if not work.cancelled() and (error := work.exception()):
        reason = str(error) if isinstance(error, (RequestError, StorageError)) else type(error).__name__
        log.warning("the pairing failed", extra={"reason": reason})

"""sys/init, seal-status, seal-backend-status, unseal, seal: initialising, unsealing and sealing a node.

All but `seal` work in any state of the node, on the addressed node itself, and respond without the envelope, as in Vault (API
documentation, "System backend"). `founding.py`, `unsealing.py` and `status.py` in `system/lifecycle/` have the logic.

Without an *automatic seal*, operators unseal a node with their shares of the unseal key. With one, an external key service
unseals it, and operators get *recovery keys* instead.
"""

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta, Struct

from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import ignored
from conclave.sdk.hints import hints
from conclave.system.lifecycle.clocks.timekeeper import mark_last_time
from conclave.system.lifecycle.node import Lifecycle
from conclave.system.lifecycle.routes.redaction import redacted


class Initialize(Struct):
    """The configuration of the unseal key."""

    secret_shares: Annotated[
        int, Meta(description="Required without an automatic seal. Number of shares of the unseal key, 1 to 255.")
    ] = 0
    secret_threshold: Annotated[
        int, Meta(description="Required with `secret_shares`. Number of shares that unseal a node.")
    ] = 0
    pgp_keys: Annotated[list[str], Meta(description="A PGP public key for each share, Base64 or armored.")] = []
    root_token_pgp_key: Annotated[str, Meta(description="A PGP public key that encrypts the root token.")] = ""
    stored_shares: Annotated[int, ignored("shares are never stored")] = 0
    recovery_shares: Annotated[int, Meta(description="With an automatic seal: number of recovery keys, 0 to 255.")] = 0
    recovery_threshold: Annotated[int, Meta(description="Number of recovery keys that form a quorum.")] = 0
    recovery_pgp_keys: Annotated[list[str], Meta(description="A PGP public key for each recovery key.")] = []


class Unseal(Struct):
    """One key share, or a reset."""

    key: Annotated[str, Meta(description="Required without `reset`. One share, in hex or base64.")] = ""
    reset: Annotated[bool, Meta(description="Discard the entered shares.")] = False
    migrate: Annotated[bool, Meta(description="The share authorises a migration to the configured seal.")] = False


@dataclass
class SealOperations:
    """The seal part of `sys/`."""

    lifecycle: Lifecycle
    unlisted = ("seal",)  # The generated pages of the web interface do not offer these paths.

    # `works=` says where a route is also served, and how it treats a namespace header (`sdk/engine/works.py`):
    #
    #     ON_SECONDARY          on a DR secondary
    #     ON_UNCHECKED_STATE    while the node's state is being checked, or is corrupt
    #     UNDER_OVERLOAD        ahead of other requests, and never rejected for overload
    #     IGNORING_HEADER       the header is ignored
    #     REJECTING_HEADER      a header that names a namespace other than the root is rejected
    @operation("init", read=True, authenticated=False, while_sealed=True, works=Works.REJECTING_HEADER)
    async def read_init(self, ctx: Context) -> Response:
        """Show whether the cluster is initialized."""
        del ctx
        return Response({"initialized": await self.lifecycle.founding.find_cluster()}, is_bare=True)

    @operation("init", update=Initialize, authenticated=False, while_sealed=True, works=Works.REJECTING_HEADER)
    async def initialize(self, ctx: Context, body: Initialize) -> Response:
        """Initialise a cluster, and return the key shares or recovery keys and the root token, once."""
        del ctx
        has_automatic_seal = self.lifecycle.seals.current is not None
        if has_automatic_seal:
            return await self._initialize_automatic(body)
        if body.recovery_shares or body.recovery_threshold or body.recovery_pgp_keys:
            raise InvalidRequest("recovery shares need an auto-unseal, which is not configured")
        created = await self.lifecycle.founding.initialize(
            body.secret_shares, body.secret_threshold, body.pgp_keys, body.root_token_pgp_key
        )
        data = {"keys": created.shares_hex, "keys_base64": created.shares_base64, "root_token": created.root_token}
        return Response(data, is_bare=True)

    async def _initialize_automatic(self, body: Initialize) -> Response:
        given = ",".join(name for name in ("secret_shares", "secret_threshold", "pgp_keys") if getattr(body, name))
        if given:
            raise InvalidRequest(f"parameters {given} not applicable to seal type {self.lifecycle.seals.type}")
        created = await self.lifecycle.founding.initialize(
            body.recovery_shares, body.recovery_threshold, body.recovery_pgp_keys, body.root_token_pgp_key
        )
        recovery = {}
        if created.shares:  # `recovery_shares` may be 0.
            recovery = {"recovery_keys": created.shares_hex, "recovery_keys_base64": created.shares_base64}
        return Response({"keys": [], "keys_base64": [], **recovery, "root_token": created.root_token}, is_bare=True)

    @operation(
        "seal-status",
        read=True,
        authenticated=False,
        while_sealed=True,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.UNDER_OVERLOAD | Works.IGNORING_HEADER,
    )
    async def seal_status(self, ctx: Context) -> Response:
        """Return the seal's configuration and the progress of unsealing."""
        # On an external store, another node may have initialised the cluster meanwhile.
        await self.lifecycle.founding.find_cluster()
        status = self.lifecycle.status.seal_status()
        # Some fields can be configured as hidden from clients without a valid token.
        return Response(redacted(status, ctx.request, self.lifecycle.vault), is_bare=True)

    @operation(
        "seal-backend-status",
        read=True,
        authenticated=False,
        while_sealed=True,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.UNDER_OVERLOAD | Works.IGNORING_HEADER,
    )
    def seal_backend_status(self, ctx: Context) -> Response:
        """Show whether the seal's key service worked at its last use. Key shares are always healthy."""
        del ctx
        is_healthy = self.lifecycle.status.is_seal_healthy
        backend = {"name": self.lifecycle.seals.type, "configured": True, "disabled": False, "healthy": is_healthy}
        return Response({"healthy": is_healthy, "backends": [backend], "fully_wrapped": True}, is_bare=True)

    @operation(
        "unseal",
        update=Unseal,
        authenticated=False,
        while_sealed=True,
        works=Works.UNDER_OVERLOAD | Works.REJECTING_HEADER,
    )
    async def unseal(self, ctx: Context, body: Unseal) -> Response:
        """Enter one key share or recovery key at this node."""
        if body.reset:
            self.lifecycle.unsealing.reset_progress()
        elif not body.key:
            raise InvalidRequest("'key' must be specified in request body as JSON, or 'reset' set to true")
        else:
            await self.lifecycle.unsealing.unseal(body.key, is_migration=body.migrate)
        return await self.seal_status(ctx)

    @operation(
        "seal",
        update=True,
        sudo=True,
        # The addressed node seals itself, even if it is cut off. Its last known state then judges the token.
        is_local=True,
        needs_quorum=False,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.UNDER_OVERLOAD | Works.REJECTING_HEADER,
    )
    @hints(destroys="The node serves no requests until it is unsealed.")
    async def seal(self, ctx: Context) -> Response:
        """Seal this node; leadership goes to another node first."""
        del ctx
        # Commit the cluster's time first, so that a restart with a slow clock revives no expired batch token.
        await mark_last_time(self.lifecycle.vault)
        await self.lifecycle.unsealing.seal()
        return Response()

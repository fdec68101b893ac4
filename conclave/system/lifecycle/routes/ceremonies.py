"""sys/generate-root-token, sys/generate-root and DR operation tokens, and the parts that they share with rekeying.

A *ceremony* needs the key shares of several people (`unseal/ceremonies.py`). One request starts it, and gets a *nonce* that
names this attempt. Each further request enters one share. The share that reaches the threshold creates the token, which is
returned encrypted with a one-time password (*otp*) or a PGP key. A ceremony exists only in the leader's memory. So even the
reads of its progress declare `writes=True`, which makes them run on the leader.

Where nobody can log in, as on a DR secondary, the same ceremony creates a *DR operation token* instead of a root token.

Each ceremony has two families of paths. OpenBao's respond with the *envelope*, the usual JSON object around `data`. Vault's
responses are *bare*, without it. Only Vault's paths can be opened to clients without a token, by the leader's configuration
(`UnsafeOptions`).
"""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Annotated, Any

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.state.loss import has_operation_tokens
from conclave.core.tokens.operation_tokens import OPERATION_TOKEN, add_operation_token, delete_operation_token
from conclave.formats.text import clean_value, one_word
from conclave.sdk.engine import MountContext, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.seal import SealConfig
from conclave.system.lifecycle.node import Lifecycle
from conclave.system.lifecycle.unseal.ceremonies import (
    OTP_CHARACTERS,
    NewToken,
    RootGeneration,
    create_root_token,
    new_token_text,
)
from conclave.system.lifecycle.unseal.pgp_keys import encrypt_token
from conclave.system.lifecycle.unseal.recovery_keys import NO_RECOVERY_KEYS

type Started = Response | Coroutine[Any, Any, Response | Step]
"""The result of a handler that starts a ceremony. With PGP keys it is a coroutine, because it waits for the encryption."""


class GiveShare(Struct):
    key: Annotated[str, Meta(description="Required. The share, in hex or base64.")] = ""
    nonce: Annotated[str, Meta(description="Required. The nonce that the start of this operation returned.")] = ""


class StartGeneration(Struct):
    """The new root token."""

    otp: Annotated[str, Meta(description="A one-time password; by default, the server generates it.")] = ""
    pgp_key: Annotated[
        str, Meta(description="A PGP public key that encrypts the token instead, Base64 or armored.")
    ] = ""


@dataclass
class QuorumOperations:
    """The common parts of all ceremonies."""

    lifecycle: Lifecycle

    @property
    def _seal_config(self) -> SealConfig:
        config = self.lifecycle.status.seal_config()
        assert config is not None, "an unsealed node knows it"
        return config

    @property
    def _required(self) -> int:
        # The number of shares that complete a ceremony. It is 0 with an automatic seal that has no recovery keys.
        return self._seal_config.secret_threshold

    def _require_shares(self) -> None:
        if not self._required:
            raise InvalidRequest(NO_RECOVERY_KEYS)

    @staticmethod
    def _check_share(body: GiveShare) -> str:
        """Check that there is a share, and return the nonce without surrounding white space."""
        if not clean_value(body.key):
            raise InvalidRequest("'key' must be specified in request body as JSON")
        return one_word(body.nonce)


class CeremonyOperations(QuorumOperations):
    """The generation of root tokens in `sys/`."""

    unlisted = ("generate-root",)  # The web interface does not offer these paths.

    # -- OpenBao's paths --

    @operation("generate-root-token/attempt", read=True, writes=True)
    def read_root_token_attempt(self, ctx: RequestContext) -> Response:
        """Show the progress of generating a root token."""
        del ctx
        return Response(self._generation_status(otp=""))

    @operation("generate-root-token/attempt", update=StartGeneration)
    def start_root_token_attempt(self, ctx: RequestContext, body: StartGeneration) -> Started:
        """Start the generation of a root token."""
        return self._start_generation(ctx, body, lambda otp: Response(self._generation_status(otp)))

    @operation("generate-root-token/attempt", delete=True)
    def cancel_root_token_attempt(self, ctx: RequestContext) -> Response:
        """Cancel the generation of a root token."""
        del ctx
        self._generation.cancel()
        return Response()

    @operation("generate-root-token/update", update=GiveShare)
    def update_root_token_attempt(self, ctx: RequestContext, body: GiveShare) -> Response:
        """Enter one key share."""
        fingerprint = self._generation.fingerprint  # first, because the last share ends the ceremony and clears this
        encoded = self._enter_share(ctx, body)
        is_complete = bool(encoded)
        data = {
            "complete": is_complete,
            "encoded_token": encoded,
            "nonce": body.nonce,
            "pgp_fingerprint": fingerprint,
            "progress": self._required if is_complete else self._generation.progress,
            "required": self._required,
            "started": True,
        }
        return Response(data)

    # -- Vault's paths --
    #
    # `OPEN_FOR_ROOT`: no token is needed, if the configuration allows that. `REJECTING_HEADER`: a request whose header names
    # a namespace is rejected. `sdk/engine/works.py` has all flags.

    @operation("generate-root", read=True, writes=True, works=Works.OPEN_FOR_ROOT | Works.REJECTING_HEADER)
    @operation("generate-root/attempt", read=True, writes=True, works=Works.OPEN_FOR_ROOT | Works.REJECTING_HEADER)
    def read_root_generation(self, ctx: RequestContext) -> Response:
        """Show the progress of generating a root token."""
        del ctx
        return Response(self._bare_generation_status(), is_bare=True)

    @operation("generate-root", update=StartGeneration, works=Works.OPEN_FOR_ROOT | Works.REJECTING_HEADER)
    @operation("generate-root/attempt", update=StartGeneration, works=Works.OPEN_FOR_ROOT | Works.REJECTING_HEADER)
    def start_root_generation(self, ctx: RequestContext, body: StartGeneration) -> Started:
        """Start the generation of a root token."""
        return self._start_generation(
            ctx, body, lambda otp: Response(self._bare_generation_status(otp=otp), is_bare=True)
        )

    @operation("generate-root", delete=True, works=Works.OPEN_FOR_ROOT | Works.REJECTING_HEADER)
    @operation("generate-root/attempt", delete=True, works=Works.OPEN_FOR_ROOT | Works.REJECTING_HEADER)
    def cancel_root_generation(self, ctx: RequestContext) -> Response:
        """Cancel the generation of a root token."""
        del ctx
        self._generation.cancel()
        return Response()

    @operation("generate-root/update", update=GiveShare, works=Works.OPEN_FOR_ROOT | Works.REJECTING_HEADER)
    def update_root_generation(self, ctx: RequestContext, body: GiveShare) -> Response:
        """Enter one key share."""
        fingerprint = self._generation.fingerprint  # first, because the last share ends the ceremony and clears this
        encoded = self._enter_share(ctx, body)
        data = self._bare_generation_status(nonce=body.nonce, encoded=encoded)
        return Response(data | {"pgp_fingerprint": fingerprint, "otp_length": 0}, is_bare=True)

    # -- a secondary's paths: the same ceremony, which a change of role cancels --
    #
    # `ON_SECONDARY`: a DR secondary serves the route. `OPEN_ON_SECONDARY`: it needs no token there, unless the listener
    # closes it. That flag also makes the ceremony create a DR operation token (`_is_for_operation_token`).

    @operation(
        "replication/dr/secondary/generate-operation-token/attempt",
        read=True,
        writes=True,
        works=Works.ON_SECONDARY | Works.OPEN_ON_SECONDARY,
    )
    def read_operation_token_attempt(self, ctx: RequestContext) -> Response:
        """Show the progress of generating a DR operation token."""
        self._require_operation_tokens(ctx)
        return self.read_root_generation(ctx)

    @operation(
        "replication/dr/secondary/generate-operation-token/attempt",
        update=StartGeneration,
        works=Works.ON_SECONDARY | Works.OPEN_ON_SECONDARY,
    )
    def start_operation_token_attempt(self, ctx: RequestContext, body: StartGeneration) -> Started:
        """Start the generation of a DR operation token, which may use every path of this secondary until its promotion."""
        self._require_operation_tokens(ctx)
        return self.start_root_generation(ctx, body)

    @operation(
        "replication/dr/secondary/generate-operation-token/attempt",
        delete=True,
        works=Works.ON_SECONDARY | Works.OPEN_ON_SECONDARY,
    )
    def cancel_operation_token_attempt(self, ctx: RequestContext) -> Response:
        """Cancel the generation of a DR operation token."""
        self._require_operation_tokens(ctx)
        return self.cancel_root_generation(ctx)

    @operation(
        "replication/dr/secondary/generate-operation-token/update",
        update=GiveShare,
        works=Works.ON_SECONDARY | Works.OPEN_ON_SECONDARY,
    )
    def update_operation_token_attempt(self, ctx: RequestContext, body: GiveShare) -> Response:
        """Enter one of the secondary's own key shares."""
        self._require_operation_tokens(ctx)
        return self.update_root_generation(ctx, body)

    @operation("replication/dr/secondary/operation-token/delete", update=True, works=Works.ON_SECONDARY)
    def revoke_operation_token(self, ctx: RequestContext) -> Response:
        """Delete the DR operation token in the field `dr_operation_token`, or else the one in `X-Vault-Token`."""
        self._require_operation_tokens(ctx)
        # All DR operation tokens share this one record.
        if ctx.token_record is not OPERATION_TOKEN:
            raise InvalidRequest("this is not a DR operation token; revoke other tokens on the primary")
        delete_operation_token(ctx.view, ctx.request.token)
        return Response()

    def _require_operation_tokens(self, ctx: RequestContext) -> None:
        # Both must agree: the committed state, and the request's view, which also has the uncommitted writes.
        if not (has_operation_tokens(self.lifecycle.vault.reading()) and has_operation_tokens(ctx.view)):
            raise InvalidRequest("only a DR secondary has DR operation tokens, or a cluster that is behind its archive")

    # -- common parts --

    @property
    def _generation(self) -> RootGeneration:
        return self.lifecycle.ceremonies.root_generation

    def _start_generation(
        self, ctx: RequestContext, body: StartGeneration, respond: Callable[[str], Response]
    ) -> Started:
        """Start the ceremony. `respond` makes the response from the generated one-time password, which may be empty."""
        self._require_shares()
        self._generation.check()  # It raises if a generation is in progress already.
        otp = clean_value(body.otp)
        if not body.pgp_key:
            return respond(self._generation.start(otp, ctx.random))
        if otp:
            raise InvalidRequest("give either otp or pgp_key, not both")
        return self._start_for_pgp(ctx, body.pgp_key, respond)

    async def _start_for_pgp(self, ctx: RequestContext, key: str, respond: Callable[[str], Response]) -> Step:
        text = new_token_text(ctx.random)
        token = NewToken.for_pgp(text, await encrypt_token("pgp_key", key, text))

        def start(step: MountContext) -> Response:
            if _is_for_operation_token(ctx):  # The cluster's role may have changed during the encryption.
                self._require_operation_tokens(core_context(step))
            self._generation.start_for(token, ctx.random)
            return respond("")

        return start

    def _enter_share(self, ctx: RequestContext, body: GiveShare) -> str:
        """Enter a share. After the last one, store the new token, and return it encrypted; before that, return ""."""
        nonce = self._check_share(body)
        token = self._generation.give(body.key, nonce, self._required, self.lifecycle.seal_manager.verify)
        if token is None:
            return ""
        create = add_operation_token if _is_for_operation_token(ctx) else create_root_token
        create(ctx.view, token.text)
        return token.encoded

    def _generation_status(self, otp: str) -> dict[str, Any]:
        generation = self._generation
        status: dict[str, Any] = {
            "complete": False,
            "otp": otp,
            "otp_length": OTP_CHARACTERS,
            "progress": generation.progress,
            "required": self._required,
            "started": generation.is_started,
        }
        if generation.is_started:
            status |= {"nonce": generation.nonce, "pgp_fingerprint": generation.fingerprint}
        return status

    def _bare_generation_status(self, *, nonce: str = "", encoded: str = "", otp: str = "") -> dict[str, Any]:
        generation = self._generation
        is_complete = bool(encoded)  # Only the last share yields a token.
        return {
            "nonce": nonce or generation.nonce,
            "started": generation.is_started or is_complete,
            "progress": self._required if is_complete else generation.progress,
            "required": self._required,
            "complete": is_complete,
            "encoded_token": encoded,
            "encoded_root_token": encoded,
            "pgp_fingerprint": generation.fingerprint,
            "otp": otp,
            "otp_length": OTP_CHARACTERS,
        }


def _is_for_operation_token(ctx: RequestContext) -> bool:
    # The handlers of a secondary's paths call those for root tokens. Only the flag of the request's route tells them apart.
    return ctx.plan.declaration is not None and Works.OPEN_ON_SECONDARY in ctx.plan.declaration.works

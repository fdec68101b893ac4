"""sys/generate-root-token and sys/generate-root, and the parts that they share with `rekeying.py`.

Each ceremony has two families of paths: one needs a token and answers with the envelope; the older one needs no token and
answers without it. The older one is disabled by default. Only the leader's configuration matters, so all nodes behave the
same. Encrypting shares with PGP keys is refused.
"""

from typing import Annotated, Any

from msgspec import Meta, Struct

from conclave.core.contract import Engine, Response, operation
from conclave.core.errors import InvalidRequest, UnsupportedOperation
from conclave.core.policies import ROOT
from conclave.core.privileged import VaultContext
from conclave.core.revocation import tokens_of
from conclave.core.services import AREA_TOKENS
from conclave.storage.seal import SealConfig
from conclave.system.ceremonies import OTP_CHARACTERS, RootGeneration, encode_token
from conclave.system.lifecycle import Lifecycle
from conclave.system.recovery_keys import NO_RECOVERY_KEYS
from conclave.text import clean_value, one_word


class GiveShare(Struct):
    """One share."""

    key: Annotated[str, Meta(description="The share, in hex or base64.")] = ""
    nonce: Annotated[str, Meta(description="Nonce of the ceremony.")] = ""


class StartGeneration(Struct):
    """The new root token."""

    otp: Annotated[str, Meta(description="A one-time password; by default, the server generates it.")] = ""
    pgp_key: Annotated[str, Meta(description="Not supported: must be empty.")] = ""


class QuorumOperations(Engine):
    """The common parts of all ceremonies."""

    type = "system-quorum"
    lifecycle: Lifecycle

    @property
    def _seal_config(self) -> SealConfig:
        config = self.lifecycle.seal_config()
        assert config is not None, "an unsealed node knows it"
        return config

    @property
    def _required(self) -> int:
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
    """The generation of root tokens in `sys/`; mixed into `System`."""

    type = "system-ceremonies"

    # -- a root token, with a token --

    @operation("generate-root-token/attempt", read=True, writes=True)
    def read_root_token_attempt(self, ctx: VaultContext) -> Response:
        """Show the progress of generating a root token."""
        del ctx
        return Response(self._generation_status(""))

    @operation("generate-root-token/attempt", update=StartGeneration)
    def start_root_token_attempt(self, ctx: VaultContext, body: StartGeneration) -> Response:
        """Start the generation of a root token."""
        return Response(self._generation_status(self._start_generation(ctx, body)))

    @operation("generate-root-token/attempt", delete=True)
    def cancel_root_token_attempt(self, ctx: VaultContext) -> Response:
        """Cancel the generation of a root token."""
        del ctx
        self._generation.cancel()
        return Response()

    @operation("generate-root-token/update", update=GiveShare)
    def update_root_token_attempt(self, ctx: VaultContext, body: GiveShare) -> Response:
        """Enter one key share."""
        encoded = self._give_for_root(ctx, body)
        is_complete = bool(encoded)
        data = {
            "complete": is_complete,
            "encoded_token": encoded,
            "nonce": body.nonce,
            "pgp_fingerprint": "",
            "progress": self._required if is_complete else self._generation.progress,
            "required": self._required,
            "started": True,
        }
        return Response(data)

    # -- a root token, without a token --

    @operation("generate-root", read=True, authenticated=False, writes=True)
    @operation("generate-root/attempt", read=True, authenticated=False, writes=True)
    def read_root_generation(self, ctx: VaultContext) -> Response:
        """Show the progress of generating a root token."""
        del ctx
        self._require_unauthed_generation()
        return Response(self._bare_generation_status(), is_bare=True)

    @operation("generate-root", update=StartGeneration, authenticated=False)
    @operation("generate-root/attempt", update=StartGeneration, authenticated=False)
    def start_root_generation(self, ctx: VaultContext, body: StartGeneration) -> Response:
        """Start the generation of a root token."""
        self._require_unauthed_generation()
        otp = self._start_generation(ctx, body)
        return Response(self._bare_generation_status(otp=otp), is_bare=True)

    @operation("generate-root", delete=True, authenticated=False)
    @operation("generate-root/attempt", delete=True, authenticated=False)
    def cancel_root_generation(self, ctx: VaultContext) -> Response:
        """Cancel the generation of a root token."""
        del ctx
        self._require_unauthed_generation()
        self._generation.cancel()
        return Response()

    @operation("generate-root/update", update=GiveShare, authenticated=False)
    def update_root_generation(self, ctx: VaultContext, body: GiveShare) -> Response:
        """Enter one key share."""
        self._require_unauthed_generation()
        encoded = self._give_for_root(ctx, body)
        data = self._bare_generation_status(nonce=body.nonce, encoded=encoded) | {"otp_length": 0}
        return Response(data, is_bare=True)

    # -- common parts --

    @property
    def _generation(self) -> RootGeneration:
        return self.lifecycle.root_generation

    def _require_unauthed_generation(self) -> None:
        if not self.lifecycle.allowances.unauthed_root_generation:
            raise UnsupportedOperation("unsupported operation")

    def _start_generation(self, ctx: VaultContext, body: StartGeneration) -> str:
        if body.pgp_key:
            raise InvalidRequest("encrypting a root token with a PGP key is not supported")
        self._require_shares()
        return self._generation.start(clean_value(body.otp), ctx.random)

    def _give_for_root(self, ctx: VaultContext, body: GiveShare) -> str:
        """Return the encrypted root token after the last share; empty before."""
        nonce = self._check_share(body)
        otp = self._generation.give(body.key, nonce, self._required, self.lifecycle.resealing.verify)
        if otp is None:
            return ""
        token, _ = tokens_of(ctx.services).create(
            ctx.services.area(AREA_TOKENS),
            now_ns=ctx.now_ns,
            policies=[ROOT],
            path="auth/token/root",
            display_name="root",
        )
        return encode_token(token, otp)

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
        return status | ({"nonce": generation.nonce, "pgp_fingerprint": ""} if generation.is_started else {})

    def _bare_generation_status(self, *, nonce: str = "", encoded: str = "", otp: str = "") -> dict[str, Any]:
        generation = self._generation
        return {
            "nonce": nonce or generation.nonce,
            "started": generation.is_started or bool(encoded),
            "progress": self._required if encoded else generation.progress,
            "required": self._required,
            "complete": bool(encoded),
            "encoded_token": encoded,
            "encoded_root_token": encoded,
            "pgp_fingerprint": "",
            "otp": otp,
            "otp_length": OTP_CHARACTERS,
        }

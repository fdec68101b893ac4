"""sys/rotate/root, rotate/recovery, rekey and rekey-recovery-key: a new root key, new key shares, new recovery keys.

New shares need a *ceremony* (`Rekey` in `lifecycle/unseal/ceremonies.py`), which lives in the leader's memory. So even
its reads declare `writes=True`, to run there.

    init     starts it, and returns its nonce
    update   takes one current share; the response to the last share of a quorum has the new shares
    verify   only if `init` has asked for it: takes one new share; the new shares take effect only after a quorum of them

The last response is also stored, so that its client can fetch it again if it is lost (`core/seal/rekey_results.py`).

Each ceremony has two families of paths: OpenBao's `rotate/…` respond with the envelope, and Vault's `rekey…` without it
(`is_bare`); see `lifecycle/routes/ceremonies.py`.

`sys/rotate/root` itself needs no quorum: it keeps the current shares. With an automatic seal, the recovery keys form the
quorum, and the ceremony for the root key returns no shares. In a namespace with its own seal, the ceremony of
`sys/rotate/root/` changes the shares of that namespace.
"""

import hmac
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, field, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.seal.batch_keys import revoke_batch_tokens
from conclave.core.seal.keys import Keys
from conclave.core.seal.rekey_results import store_result, stored_result
from conclave.core.seal.shares import encode_share, parse_share
from conclave.formats.text import one_word
from conclave.sdk.engine import Later, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.storage.barrier.seal import SealConfig
from conclave.system.keys import namespace_shares
from conclave.system.keys.batch import EXPIRY_FIELD, old_keys_expiry
from conclave.system.keys.namespace_shares import NamespaceShares
from conclave.system.keys.namespaces import seal_of
from conclave.system.keys.routes.keyring import NewKey, RevokesBatchTokens
from conclave.system.lifecycle.routes.ceremonies import GiveShare, QuorumOperations, Started
from conclave.system.lifecycle.unseal.ceremonies import NOT_STARTED, NewShares, Rekey, new_shares, quorum_digest
from conclave.system.lifecycle.unseal.migration import put_seal
from conclave.system.lifecycle.unseal.pgp_keys import Backup, Backups, encrypt_shares, require_one_each
from conclave.system.lifecycle.unseal.recovery_keys import NO_KEY, Recovery
from conclave.system.lifecycle.unseal.root_key_rotation import RootKeyWriter

NEEDS_QUORUM: Final = (
    "the new shares are in effect, and kept for ten minutes; to see them again, use a root token or the token that "
    "has entered the last share, or write nonce=NONCE key=LAST_SHARE other_keys=SHARE,SHARE with all other entered "
    "shares to {}"
)
_SENDER: Final = "sender"
_QUORUM: Final = "quorum"
"""Two extra fields of a stored response, which say who may fetch it: a client's id, and a digest of the entered shares."""
_EVEN_SEALED: Final = Works.IN_NAMESPACES | Works.IN_SEALED_NAMESPACES
"""For routes that a client needs after a lost response, because the same crash can also have sealed the namespace."""


class StartRekey(Struct):
    """The new shares."""

    secret_shares: Annotated[int, Meta(description="Required for new shares. Number of shares of the new key.")] = 0
    secret_threshold: Annotated[
        int, Meta(description="Required for new shares. Number of shares that form a quorum.")
    ] = 0
    require_verification: Annotated[
        bool, Meta(description="Require the verification of the new shares before they take effect.")
    ] = False
    pgp_keys: Annotated[list[str], Meta(description="A PGP public key for each new share, Base64 or armored.")] = []
    backup: Annotated[bool, Meta(description="Also store the encrypted shares; needs pgp_keys.")] = False
    capital_backup: Annotated[bool, Meta(description="Another spelling of `backup`, which Vault's client sends.")] = (
        field(default=False, name="Backup")
    )
    revoke_batch_tokens: RevokesBatchTokens = False


class GiveOldShare(GiveShare):
    other_keys: Annotated[
        list[str],
        Meta(
            description="Only to fetch a lost response with another token, or none: the other shares that were "
            "entered. Repeat the last one in `key`.",
            max_length=255,
        ),
    ] = field(default_factory=list)


@dataclass
class RekeyOperations(QuorumOperations):
    """The changes of keys and shares in `sys/`."""

    namespaces: NamespaceShares
    # The generated pages of the web interface do not offer the paths that start like these.
    unlisted = ("rekey", "rotate/recovery", "rotate/root")

    @operation("rotate/root", update=NewKey, sudo=True)
    async def rotate_root_key(self, ctx: RequestContext, body: NewKey) -> Response:
        """Replace the root key and the encryption key; the key shares stay as they are."""
        await self.lifecycle.seal_manager.replace_root_key(ctx, ends_batch_tokens=body.revoke_batch_tokens)
        return Response()

    # -- OpenBao's paths --

    @operation("rotate/root/init", read=True, writes=True, works=_EVEN_SEALED)
    @operation("rotate/recovery/init", read=True, writes=True)
    def read_rotation(self, ctx: RequestContext) -> Response:
        """Show the progress of a change of the shares."""
        rekey = self._rekey(ctx)
        if not rekey.is_started:
            return Response({"n": 0, "required": self._threshold(ctx), "started": False, "t": 0})
        return Response(self._rotation_status(ctx))

    @operation("rotate/root/init", update=StartRekey, works=Works.IN_NAMESPACES)
    def start_rotation(self, ctx: RequestContext, body: StartRekey) -> Started:
        """Start to replace the root key and its unseal keys. With an automatic seal, only the root key is replaced."""
        return self._start_rekey(ctx, body, lambda: Response(self._rotation_status(ctx)))

    @operation("rotate/recovery/init", update=StartRekey)
    def start_recovery_rotation(self, ctx: RequestContext, body: StartRekey) -> Started:
        """Start to replace the recovery keys of an automatic seal. A cluster that has none gets new ones at once."""
        has_shares = self._required > 0  # `_required` is the threshold of the current shares.
        return self.start_rotation(ctx, body) if has_shares else self._first_recovery_keys(ctx, body)

    @operation("rotate/root/init", delete=True, works=Works.IN_NAMESPACES)
    @operation("rotate/recovery/init", delete=True)
    def cancel_rotation(self, ctx: RequestContext) -> Response:
        """Cancel a change of the shares."""
        self._rekey(ctx).cancel()
        return Response()

    @operation("rotate/root/update", update=GiveOldShare, works=_EVEN_SEALED)
    @operation("rotate/recovery/update", update=GiveOldShare)
    def update_rotation(self, ctx: RequestContext, body: GiveOldShare) -> Response | Later:
        """Enter one of the current shares; the response to the last one has the new shares, also when it is repeated."""
        return self._give_share(ctx, body, self._rotation_status, is_bare=False)

    @operation("rotate/root/verify", read=True, writes=True, works=_EVEN_SEALED)
    @operation("rotate/recovery/verify", read=True, writes=True)
    def read_rotation_verification(self, ctx: RequestContext) -> Response:
        """Show the progress of verifying the new shares."""
        return Response(self._verification_status(ctx))

    @operation("rotate/root/verify", update=GiveShare, works=_EVEN_SEALED)
    @operation("rotate/recovery/verify", update=GiveShare)
    def verify_rotation(self, ctx: RequestContext, body: GiveShare) -> Response | Later:
        """Enter one of the new shares; the last one puts them into effect."""
        return self._verify(ctx, body, is_bare=False)

    @operation("rotate/root/verify", delete=True, works=Works.IN_NAMESPACES)
    @operation("rotate/recovery/verify", delete=True)
    def restart_rotation_verification(self, ctx: RequestContext) -> Response:
        """Restart the verification of the new shares."""
        self._rekey(ctx).restart_verification(ctx.random)
        return Response(self._verification_status(ctx))

    # -- Vault's paths --
    #
    # With `OPEN_FOR_REKEY`, a path needs no token if the configuration allows that. With `REJECTING_HEADER`, a request whose
    # header names a namespace is rejected at once.

    @operation("rekey/init", read=True, writes=True, works=Works.OPEN_FOR_REKEY | Works.REJECTING_HEADER)
    @operation("rekey-recovery-key/init", read=True, writes=True, works=Works.OPEN_FOR_REKEY)
    def read_rekey(self, ctx: RequestContext) -> Response:
        """Show the progress of a rekeying."""
        return Response(self._rekey_status(ctx), is_bare=True)

    @operation("rekey/init", update=StartRekey, works=Works.OPEN_FOR_REKEY | Works.REJECTING_HEADER)
    @operation("rekey-recovery-key/init", update=StartRekey, works=Works.OPEN_FOR_REKEY)
    def start_rekey(self, ctx: RequestContext, body: StartRekey) -> Started:
        """Start a change of the shares."""
        return self._start_rekey(ctx, body, lambda: Response(self._rekey_status(ctx), is_bare=True))

    @operation("rekey/init", delete=True, works=Works.OPEN_FOR_REKEY | Works.REJECTING_HEADER)
    @operation("rekey-recovery-key/init", delete=True, works=Works.OPEN_FOR_REKEY)
    def cancel_rekey(self, ctx: RequestContext) -> Response:
        """Cancel a rekeying; with a `nonce` in the body, only that one."""
        rekey = self._rekey(ctx)
        nonce = ctx.request.parameters().get("nonce")
        if rekey.is_started and nonce and one_word(str(nonce)) != rekey.nonce:
            raise InvalidRequest("failed to cancel rekey: the nonce belongs to another rekey operation")
        rekey.cancel()
        return Response()

    @operation("rekey/update", update=GiveOldShare, works=Works.OPEN_FOR_REKEY | Works.REJECTING_HEADER)
    @operation("rekey-recovery-key/update", update=GiveOldShare, works=Works.OPEN_FOR_REKEY)
    def update_rekey(self, ctx: RequestContext, body: GiveOldShare) -> Response | Later:
        """Enter one of the current shares; the response to the last one has the new shares, also when it is repeated."""
        return self._give_share(ctx, body, self._rekey_status, is_bare=True)

    @operation("rekey/verify", read=True, writes=True, works=Works.OPEN_FOR_REKEY | Works.REJECTING_HEADER)
    @operation("rekey-recovery-key/verify", read=True, writes=True, works=Works.OPEN_FOR_REKEY)
    def read_rekey_verification(self, ctx: RequestContext) -> Response:
        """Show the progress of verifying the new shares."""
        return Response(self._rekey_verification_status(ctx), is_bare=True)

    @operation("rekey/verify", update=GiveShare, works=Works.OPEN_FOR_REKEY | Works.REJECTING_HEADER)
    @operation("rekey-recovery-key/verify", update=GiveShare, works=Works.OPEN_FOR_REKEY)
    def verify_rekey(self, ctx: RequestContext, body: GiveShare) -> Response | Later:
        """Enter one of the new shares; the last one puts them into effect."""
        return self._verify(ctx, body, is_bare=True)

    @operation("rekey/verify", delete=True, works=Works.OPEN_FOR_REKEY | Works.REJECTING_HEADER)
    @operation("rekey-recovery-key/verify", delete=True, works=Works.OPEN_FOR_REKEY)
    def restart_rekey_verification(self, ctx: RequestContext) -> Response:
        """Restart the verification of the new shares."""
        self._rekey(ctx).restart_verification(ctx.random)
        return Response(self._rekey_verification_status(ctx), is_bare=True)

    # -- backups of encrypted shares --

    @operation("rotate/root/backup", read=True, writes=True, works=_EVEN_SEALED)
    @operation("rotate/recovery/backup", read=True, writes=True)
    @operation("rekey/backup", read=True, writes=True, works=Works.REJECTING_HEADER)
    @operation("rekey/recovery-key-backup", read=True, writes=True, works=Works.REJECTING_HEADER)
    def read_backup(self, ctx: RequestContext) -> Response:
        """Return the backup of the encrypted shares, by the fingerprints of their PGP keys."""
        # Shares that wait for verification may be cancelled, so they replace the stored ones only when they take effect.
        rekey = self._rekey_of_path(ctx)
        waiting = rekey.unverified if rekey.has_backup else None
        backup = _backups(ctx).get() if waiting is None else Backup(rekey.nonce, waiting.encrypted)
        if backup is None:
            raise InvalidRequest("no backed-up keys found")
        # `is_doubled` repeats each key of the data at the top level of the response.
        return Response(backup.describe(), is_doubled=True)

    @operation("rotate/root/backup", delete=True, works=Works.IN_NAMESPACES)
    @operation("rotate/recovery/backup", delete=True)
    @operation("rekey/backup", delete=True, works=Works.REJECTING_HEADER)
    @operation("rekey/recovery-key-backup", delete=True, works=Works.REJECTING_HEADER)
    def delete_backup(self, ctx: RequestContext) -> Response:
        """Delete the backup of the encrypted shares."""
        rekey = self._rekey_of_path(ctx)
        if rekey.unverified is not None:
            # The shares that wait for verification must not store their backup later.
            rekey.has_backup = False
        _backups(ctx).delete()
        return Response()

    # -- common parts --
    #
    # The id of the root namespace is empty. So `if ctx.view.namespace.id` selects a namespace's own seal and ceremony, and
    # the other branch those of the cluster.

    def _rekey(self, ctx: RequestContext) -> Rekey:
        """Return the ceremony that the request's path names, if the seal has it."""
        if _is_recovery(ctx) and not self._seal_config.is_automatic:
            subject = "rekeying" if "rekey" in ctx.request.path else "keys"
            raise InvalidRequest(f"recovery {subject} not supported")
        return self._rekey_of_path(ctx)

    def _rekey_of_path(self, ctx: RequestContext) -> Rekey:
        if ctx.view.namespace.id:
            return self.namespaces.ceremony(ctx.view)
        return self.lifecycle.ceremonies.recovery_rekey if _is_recovery(ctx) else self.lifecycle.ceremonies.rekey

    def _threshold(self, ctx: RequestContext) -> int:
        return seal_of(ctx.view).threshold if ctx.view.namespace.id else self._required

    def _verify_key(self, ctx: RequestContext, key: bytes) -> None:
        if ctx.view.namespace.id:
            namespace_shares.open_seal(seal_of(ctx.view), key)
        else:
            self.lifecycle.seal_manager.verify(key)

    def _start_rekey(self, ctx: RequestContext, body: StartRekey, respond: Callable[[], Response]) -> Started:
        """Start a ceremony. With PGP keys, the new shares are created and encrypted first, and a later step starts it."""
        if not ctx.view.namespace.id:
            # This rejects an automatic seal without recovery keys, which has no shares to form a quorum.
            self._require_shares()
        numbers = self._checked_numbers(ctx, body)

        def start(prepared: NewShares | None) -> Response:
            self._start_now(ctx, body, prepared)
            return respond()

        async def start_with_pgp() -> Step:
            prepared = await _prepared(ctx, body, numbers)
            return lambda _: start(prepared)

        return start_with_pgp() if body.pgp_keys else start(prepared=None)

    def _start_now(self, ctx: RequestContext, body: StartRekey, prepared: NewShares | None) -> None:
        # The numbers are checked again, because other requests may have run during the encryption with PGP.
        self._rekey(ctx).start(
            self._checked_numbers(ctx, body),
            ctx.random,
            needs_verification=body.require_verification,
            prepared=prepared,
            has_backup=body.backup or body.capital_backup,
            ends_batch_tokens=body.revoke_batch_tokens,
        )

    def _checked_numbers(self, ctx: RequestContext, body: StartRekey) -> SealConfig:
        """Return the numbers of the new shares, if this rekeying can start."""
        if (body.backup or body.capital_backup) and not body.pgp_keys:
            raise InvalidRequest("cannot request a backup of the new keys without providing PGP keys for encryption")
        if ctx.view.namespace.id:
            namespace_shares.require_changeable(ctx, body.secret_shares)
            if body.revoke_batch_tokens:
                raise InvalidRequest("revoke_batch_tokens works only in the root namespace")
        else:
            self.lifecycle.seal_manager.require_no_migration()
        numbers = SealConfig(body.secret_shares, body.secret_threshold)
        # With an automatic seal, the ceremony for the cluster's root key creates no shares.
        if self._seal_config.is_automatic and not (_is_recovery(ctx) or ctx.view.namespace.id):
            if body.require_verification or body.pgp_keys:
                what = "PGP key encryption" if body.pgp_keys else "requiring verification"
                raise InvalidRequest(f"{what} not supported when rotating the barrier key with recovery keys")
            numbers = SealConfig(secret_shares=0, secret_threshold=0, type=self._seal_config.type)
        self._rekey(ctx).check(numbers)
        require_one_each("pgp_keys", body.pgp_keys, numbers.secret_shares)
        return numbers

    async def _first_recovery_keys(self, ctx: RequestContext, body: StartRekey) -> Response:
        """Run a whole ceremony in one request, for a cluster without recovery keys, which cannot form a quorum."""
        prepared = await _prepared(ctx, body, self._checked_numbers(ctx, body))
        # The number of shares is stored in clear, so a forged 0 could have led here. This proves that there is no key.
        self.lifecycle.seal_manager.verify(NO_KEY)
        self._start_now(ctx, body, prepared)
        rekey = self._rekey(ctx)
        nonce = rekey.nonce
        created = rekey.create(ctx.random)
        complete = Response(self._rekeyed(ctx, created, nonce) | {"n": body.secret_shares, "t": body.secret_threshold})
        if rekey.needs_verification:
            return complete
        try:
            return await self._put_into_effect(ctx, created, key="", nonce=nonce, complete=complete)
        finally:
            rekey.finish(nonce)

    def _give_share(
        self,
        ctx: RequestContext,
        body: GiveOldShare,
        status: Callable[[RequestContext], dict[str, Any]],
        *,
        is_bare: bool,
    ) -> Response | Later:
        """Enter one of the current shares. Until a quorum is complete, the response is the `status`."""
        nonce = self._check_share(body)
        response = _respond_again(ctx, self.lifecycle.vault.serving_keys(), body.key, nonce, body.other_keys)
        if response is not None:
            return Response(response, is_bare=is_bare)
        if body.other_keys and self._rekey(ctx).is_started:
            raise InvalidRequest("other_keys only fetches the response of a finished rekey; enter one share at a time")
        # The result is None until the quorum is complete. `give` then verifies the quorum's key, and creates the new shares.
        created = self._rekey(ctx).give(
            body.key,
            nonce,
            self._threshold(ctx),
            lambda key: self._verify_key(ctx, key),
            ctx.random,
            client_id=_client_id(ctx),
        )
        if created is None:
            return Response(status(ctx), is_bare=is_bare)
        complete = Response(self._rekeyed(ctx, created, nonce), is_bare=is_bare)
        awaits_verification = self._rekey(ctx).unverified is created
        if awaits_verification:
            return complete
        return self._put_into_effect(ctx, created, body.key, nonce, complete)

    def _verify(self, ctx: RequestContext, body: GiveShare, *, is_bare: bool) -> Response | Later:
        nonce = self._check_share(body)
        response = _respond_again(ctx, self.lifecycle.vault.serving_keys(), body.key, nonce)
        if response is not None:
            return Response(response, is_bare=is_bare)
        created = self._rekey(ctx).verify(body.key, nonce, ctx.random)
        if created is None:
            return Response(self._verification_status(ctx), is_bare=is_bare)
        complete = Response({"complete": True, "nonce": nonce}, is_bare=is_bare)
        return self._put_into_effect(ctx, created, body.key, nonce, complete)

    async def _put_into_effect(
        self, ctx: RequestContext, created: NewShares, key: str, nonce: str, complete: Response
    ) -> Response:
        """Put the new shares into effect, and store the response `complete` for the client that entered the last share.

        `key` is that share, and `nonce` is the one that came with it. Without a `key`, no response is stored.
        """
        sender = _sender(ctx, self._rekey(ctx))
        if ctx.view.namespace.id:
            return await self.namespaces.change(ctx, created, parse_share(key), nonce, complete, sender)
        # This differs from `nonce` in a verification, which has a nonce of its own.
        ceremony_nonce = self._rekey(ctx).nonce
        write = await self._writer(created)

        def step(inner: RequestContext, root_key: bytes) -> Response:
            if self._rekey(ctx).nonce != ceremony_nonce:  # cancelled in the meantime
                raise InvalidRequest(NOT_STARTED)
            write(inner.view, root_key)
            if self._rekey(ctx).has_backup:
                _backups(inner).put(Backup(ceremony_nonce, created.encrypted))
            if _is_recovery(ctx):
                # The old recovery keys may have been entered in a running ceremony for the root key, so that one ends.
                self.lifecycle.ceremonies.rekey.cancel()
            if self._rekey(ctx).ends_batch_tokens:
                revoke_batch_tokens(inner.view, inner.view.barrier.keyring.active)
            complete.data = {**(complete.data or {}), EXPIRY_FIELD: old_keys_expiry(self.lifecycle.vault, inner.view)}
            if key:
                keys = self.lifecycle.vault.serving_keys()
                store_result(inner.view, keys, nonce, parse_share(key), {**complete.data, **sender})
            return complete

        # `change` creates a new root key, also for new recovery keys. It runs `step` in the same entry, and waits for the
        # commit.
        response = await self.lifecycle.root_key_rotation.change(ctx, step)
        self._rekey(ctx).finish(ceremony_nonce)
        return response

    async def _writer(self, created: NewShares) -> RootKeyWriter:
        """Return the function that stores a new root key under the new seal. An automatic seal calls its service first."""
        if self._seal_config.is_automatic:
            # New shares are new recovery keys. The ceremony for the root key has none, and None keeps the current ones.
            return await self.lifecycle.seal_manager.prepare(
                Recovery.of(created.key, created.config) if created.shares else None
            )
        return lambda view, root_key: put_seal(view, created.config, created.key, root_key)

    def _rotation_status(self, ctx: RequestContext) -> dict[str, Any]:
        rekey = self._rekey(ctx)
        config = rekey.config
        pgp = {"pgp_fingerprints": rekey.fingerprints, "backup": rekey.has_backup} if rekey.fingerprints else {}
        return pgp | {
            "n": config.secret_shares if config else 0,
            "nonce": rekey.nonce,
            "progress": rekey.progress,
            "required": self._threshold(ctx),
            "started": rekey.is_started,
            "t": config.secret_threshold if config else 0,
            "verification_nonce": rekey.verification_nonce,
            "verification_required": rekey.needs_verification,
            **_revocation(rekey),
        }

    def _rekey_status(self, ctx: RequestContext) -> dict[str, Any]:
        rekey = self._rekey(ctx)
        config = rekey.config
        status: dict[str, Any] = {
            "nonce": rekey.nonce,
            "started": rekey.is_started,
            "t": config.secret_threshold if config else 0,
            "n": config.secret_shares if config else 0,
            "progress": rekey.progress,
            "required": self._threshold(ctx),
            "pgp_fingerprints": rekey.fingerprints or None,
            "backup": rekey.has_backup,
            "verification_required": rekey.needs_verification,
            **_revocation(rekey),
        }
        if rekey.verification_nonce:
            status["verification_nonce"] = rekey.verification_nonce
        return status

    def _rekeyed(self, ctx: RequestContext, created: NewShares, nonce: str) -> dict[str, Any]:
        """Return the new shares, which are shown only once."""
        return {
            "backup": self._rekey(ctx).has_backup,
            "complete": True,
            "keys": [share.hex() for share in created.shown],
            "keys_base64": [encode_share(share) for share in created.shown],
            "nonce": nonce,
            "pgp_fingerprints": self._rekey(ctx).fingerprints or None,
            "verification_nonce": self._rekey(ctx).verification_nonce,
            "verification_required": self._rekey(ctx).unverified is not None,
        }

    def _rekey_verification_status(self, ctx: RequestContext) -> dict[str, Any]:
        """Return the status as Vault's paths have it, also before the verification starts."""
        rekey = self._rekey(ctx)
        if rekey.config is None:
            raise InvalidRequest("no rekey configuration found")
        if rekey.unverified is not None:
            return self._verification_status(ctx)
        shares = rekey.config.secret_shares
        threshold = rekey.config.secret_threshold
        return {"n": shares, "nonce": "", "progress": 0, "started": False, "t": threshold}

    def _verification_status(self, ctx: RequestContext) -> dict[str, Any]:
        rekey = self._rekey(ctx)
        if rekey.unverified is None:
            raise NotFound("no rekey verification in progress")
        return {
            "n": rekey.unverified.config.secret_shares,
            "nonce": rekey.verification_nonce,
            "progress": rekey.verification_progress,
            "started": True,
            "t": rekey.unverified.config.secret_threshold,
        }


def _revocation(rekey: Rekey) -> dict[str, bool]:
    """Return the status field that tells share holders that the ceremony also revokes batch tokens, if it does."""
    return {"revoke_batch_tokens": True} if rekey.ends_batch_tokens else {}


def _is_recovery(ctx: RequestContext) -> bool:
    return "recovery" in ctx.request.path


def _backups(ctx: RequestContext) -> Backups:
    return Backups(ctx.view, is_recovery=_is_recovery(ctx))


async def _prepared(ctx: RequestContext, body: StartRekey, numbers: SealConfig) -> NewShares | None:
    """Return new shares for the request's PGP keys; None if it has none."""
    if not body.pgp_keys:
        return None
    created = new_shares(numbers, ctx.random)
    return structs.replace(created, encrypted=await encrypt_shares("pgp_keys", body.pgp_keys, created.shares))


def _sender(ctx: RequestContext, rekey: Rekey) -> dict[str, str]:
    """Return the fields that reserve a stored response for this client; `_respond_again` checks them.

    The last share alone must not fetch the new shares, because it may be a leaked one. All entered shares together can fetch
    them too, because the client's token may end, or be lost together with the response.
    """
    if not rekey.quorum:
        # After a verification, the response has no shares. For the first recovery keys, no response is stored.
        return {}
    return {_SENDER: _client_id(ctx), _QUORUM: rekey.quorum}


def _client_id(ctx: RequestContext) -> str:
    """Identify a client by its token. Where these paths are open to clients without a token, any text serves as one.

    A client without a token has the empty id. Its address would not do, because clients can share an address.
    """
    if not ctx.request.token:
        return ""
    return ctx.view.barrier.client_id(f"token {ctx.request.token}")


def _respond_again(
    ctx: RequestContext, keys: Keys, key: str, nonce: str, other_keys: Sequence[str] = ()
) -> dict[str, Any] | None:
    """Return the stored response of a finished ceremony, if this is its last share again."""
    try:
        view = ctx.view
        share = parse_share(key)
    except InvalidRequest:  # not a share: the current ceremony will report that
        return None
    if view.namespace.id:
        response = namespace_shares.stored_result(view, nonce, share)
    else:
        response = stored_result(view, keys, nonce, share)
    if response is None:
        return None
    sender = response.pop(_SENDER, None)
    quorum = response.pop(_QUORUM, "")
    if sender is None:  # `_sender` has not reserved this response for a client.
        return response
    if sender and sender == _client_id(ctx):  # An empty id identifies nobody.
        return response
    if ctx.token_record is not None and ctx.token_record.is_root:
        return response
    if not hmac.compare_digest(quorum, quorum_digest([share, *map(parse_share, other_keys)])):
        where = f" in the namespace {view.namespace.path}" if view.namespace.id else ""
        raise InvalidRequest(NEEDS_QUORUM.format(ctx.request.path + where))
    return response

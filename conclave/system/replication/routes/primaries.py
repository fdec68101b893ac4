"""sys/replication/dr/primary: a primary's role and its secondaries. `system/backup/archiving/` acts on these records.

A primary does not connect to its secondaries. Its *writer* stores its log in an *archive*, a bucket or a directory, as
numbered *segments* (`storage/archive/segment.py`), and the secondaries read them there. A *pairing* is the primary's record
of one secondary, with the public key for which segments carry the keyring. A *demotion* turns the primary into a secondary,
so that another cluster can be promoted. `core/state/role.py` has the fields that record its stages.

A cluster is *stopped* if it has started on old disks, and its archive has writes that its state lacks
(`core/state/loss.py`). `require_no_stop` then rejects the changes that no repair needs.

Source: Vault's API page "/sys/replication/dr". `archive` and the response's `token` are additions.
"""

import asyncio
from dataclasses import dataclass
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.vault import Vault
from conclave.core.standing import BEHIND
from conclave.core.state.loss import read_loss, require_no_stop, store_loss
from conclave.core.state.role import Mode, Role, read_role, store_role
from conclave.core.state.view import StateView
from conclave.crypto.primitives import new_uuid
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.fields.marks import NOT_SECRET, refers_to
from conclave.storage.barrier.keyring import KEY_BYTES
from conclave.system.backup.archive_settings import (
    NAME,
    NAME_RULE,
    Pairing,
    read_archives,
    read_pairings,
    store_archives,
    store_pairings,
)
from conclave.system.backup.archiving.service import UNKNOWN_NAME, Archives
from conclave.system.keys.batch import UNKNOWN, old_keys_expiry
lazy from conclave.system.backup.archiving.archiver import revoke_all_but
lazy from conclave.system.backup.archiving.writer import Writer
lazy from conclave.system.replication.pairing import PairingToken, parse_public_key

SECONDARIES_MAX: Final = 16
"""Each secondary adds a copy of the keyring to some segments."""
ARCHIVE_SECONDS_MAX: Final = 20.0
"""How long a pairing or a demotion waits for the archive. Both can be repeated."""
NOT_A_PRIMARY: Final = "this cluster is not a DR primary"
UNKNOWN_ID: Final = "there is no secondary with this id; sys/replication/dr/status lists them"
FORGEABLE: Final = (
    "The secondary's keys can forge batch tokens until {time}. To end all batch tokens now, repeat this request with "
    "revoke_batch_tokens=true and without an id."
)
UNFINISHED: Final = (
    "this cluster accepts no more writes, but its last ones are not archived yet; "
    "repeat the request until it succeeds, before you promote a secondary. If one is promoted already, use force=true"
)
OVERTAKEN: Final = (
    "this cluster is demoted, but another one has claimed the archive before the last writes were stored; "
    "sys/replication/dr/secondary/update-primary reports and saves them"
)


class PrimaryEnable(Struct):
    archive: Annotated[
        str,
        Meta(description="The name of the snapshot-auto configuration that secondaries follow."),
        refers_to("storage/raft/snapshot-auto/config"),
    ]


class Revocation(Struct):
    id: Annotated[str, Meta(description="The secondary's name; empty to revoke only the batch tokens.")] = ""
    revoke_batch_tokens: Annotated[
        bool, Meta(description="Revoke all batch tokens, which the secondary could forge.")
    ] = False


class Demotion(Struct):
    force: Annotated[
        bool,
        Meta(
            description="Do not archive the last writes. Only if the archive is lost, and another cluster was promoted."
        ),
    ] = False


class SecondaryToken(Struct):
    id: Annotated[str, Meta(description="The secondary's name on this primary.")]
    secondary_public_key: Annotated[str, Meta(description="From `secondary/generate-public-key`."), NOT_SECRET]


@dataclass
class PrimaryOperations:
    """The part of `sys/` about a primary."""

    vault: Vault
    archives: Archives

    # With `Works.ON_SECONDARY`, a route is also served on a secondary and in a stopped cluster, and accepts a DR operation
    # token. So each handler checks the cluster's role itself.

    @operation("replication/dr/primary/enable", update=PrimaryEnable, sudo=True, works=Works.ON_SECONDARY)
    def enable_primary(self, ctx: RequestContext, body: PrimaryEnable) -> Response:
        """Make this cluster a primary, whose secondaries follow one of its archives."""
        require_no_stop(ctx.view)
        role = read_role(ctx.view)
        settings = read_archives(ctx.view).get(body.archive)
        if role.is_secondary:
            raise InvalidRequest("this cluster is a DR secondary; use sys/replication/dr/secondary/promote")
        if settings is None:
            raise InvalidRequest(f"archive: {UNKNOWN_NAME}")
        if role.is_primary and role.archive != body.archive:
            raise InvalidRequest(f"this cluster is already a DR primary, with the archive {role.archive!r}")
        if not settings.sync_interval_seconds:
            raise InvalidRequest("this archive stores only base snapshots; replication needs a sync_interval above 0")
        self._require_writer(body.archive)
        store_role(ctx.view, Role(Mode.PRIMARY, body.archive, role.cluster_id or new_uuid(ctx.random)))
        return Response()

    @operation("replication/dr/primary/disable", update=True, sudo=True, works=Works.ON_SECONDARY)
    def disable_primary(self, ctx: RequestContext) -> Response:
        """End replication, revoke all secondaries, and rotate the encryption key. The archive continues as a backup."""
        require_no_stop(ctx.view)
        _require_primary(ctx)
        store_role(ctx.view, Role())
        # `revoke_all_but` ends all pairings except the given ones, and rotates the encryption key.
        revoke_all_but(self.vault, ctx, {})
        return Response()

    @operation(
        "replication/dr/primary/secondary-token",
        update=SecondaryToken,
        sudo=True,
        calls_outside=True,
        works=Works.ON_SECONDARY,
    )
    async def create_secondary_token(self, ctx: RequestContext, body: SecondaryToken) -> Response:
        """Pair with a secondary, and return the keyring and the archive's settings, encrypted for its public key."""
        vault = self.vault
        role = _require_primary(ctx)
        public_key = parse_public_key(body.secondary_public_key)
        if not NAME.fullmatch(body.id):
            raise InvalidRequest(f"id is required, and {NAME_RULE}")
        writer = self._require_writer(role.archive)
        before = read_pairings(ctx.view).get(body.id)
        pairing = await ctx.atomically(lambda step: self._pair(core_context(step), body.id, public_key))
        # The token names a segment, which must already have the pairing. So wait until the log is archived up to here.
        head = await writer.reach_present(ARCHIVE_SECONDS_MAX)
        if head is None:
            raise _delayed("the pairing is not archived yet; repeat the request", writer)
        if read_pairings(vault.reading()).get(body.id) != pairing:
            raise InvalidRequest("another request has just revoked this secondary")
        if before and before != pairing:
            ctx.warn(f"the earlier pairing with the id {body.id!r} is revoked")
        _, keyring = vault.serving_keys().stored_in(vault.store.reading())
        token = PairingToken(
            id=body.id,
            secret=pairing.secret,
            keyring=keyring,
            archive=role.archive,
            settings=writer.status.settings,
            segment=head.number,
            claim=head.claims[-1],  # the segment by which the archive was last taken over
            version=head.version,
            cluster_id=role.cluster_id,
        )
        return Response({"token": token.encrypt(public_key)})

    def _pair(self, ctx: RequestContext, name: str, public_key: bytes) -> Pairing:
        """Store a pairing. A repeated request gets the same one; another key for the same name revokes the earlier one."""
        require_no_stop(ctx.view)
        _require_primary(ctx)
        others = read_pairings(ctx.view)
        before = others.pop(name, None)
        pairing = Pairing(public_key, ctx.random(KEY_BYTES))
        if before and before.public_key == public_key:
            return before
        for other_name, other in others.items():
            if other.public_key == public_key:
                raise InvalidRequest(f"the secondary {other_name!r} already has this public key; generate another one")
        if len(others) >= SECONDARIES_MAX:
            raise InvalidRequest(f"a primary has at most {SECONDARIES_MAX} secondaries; revoke one first")
        if before:
            revoke_all_but(self.vault, ctx, others)  # This ends `before`, and rotates the encryption key.
        store_pairings(ctx.view, others | {name: pairing})
        return pairing

    @operation("replication/dr/primary/revoke-secondary", update=Revocation, sudo=True, works=Works.ON_SECONDARY)
    async def revoke_secondary(self, ctx: RequestContext, body: Revocation) -> Response:
        """Revoke a secondary, and rotate the encryption key, so that the secondary cannot read later writes."""
        vault = self.vault
        # `conclude` runs the last step like `atomically`, and returns the complete response, with the request's
        # warnings.
        response = await ctx.conclude(lambda step: self._revoke(core_context(step), body))
        # The warning says until when the old key validates batch tokens. But until the commit, that key may have issued a
        # token that expires later. So the time is worked out again, unless this node has been sealed meanwhile.
        if vault.keys is not None:
            final = self._forgeable(vault.view(vault.keys, vault.store.writing(may_share=True)))
            response.warnings = list(dict.fromkeys([*response.warnings, *final]))
        return response

    def _revoke(self, ctx: RequestContext, body: Revocation) -> Response:
        require_no_stop(ctx.view)
        # A request that revokes only the batch tokens also works once replication is disabled, but not on a secondary. One
        # without any field counts as ending a pairing, and fails for its empty id.
        ends_pairing = bool(body.id) or not body.revoke_batch_tokens
        if ends_pairing or read_role(ctx.view).is_secondary:
            _require_primary(ctx)
        others = read_pairings(ctx.view)
        if ends_pairing and others.pop(body.id, None) is None:
            raise InvalidRequest(UNKNOWN_ID)
        revoke_all_but(self.vault, ctx, others, ends_batch_tokens=body.revoke_batch_tokens)
        return Response(warnings=self._forgeable(ctx.view))

    def _forgeable(self, view: StateView) -> list[str]:
        """Return a warning if earlier keys, which a revoked secondary has, still validate batch tokens."""
        time = old_keys_expiry(self.vault, view)
        if not time:
            return []
        if time == UNKNOWN:
            time = "some time after the upgrade"
        return [FORGEABLE.format(time=time)]

    @operation("replication/dr/primary/resume", update=True, sudo=True, works=Works.ON_SECONDARY)
    def resume_primary(self, ctx: RequestContext) -> Response:
        """Resume rotations and revocations despite an unreadable or empty archive. Only if no secondary was promoted."""
        # A primary that cannot read its archive is *in doubt*: another cluster may have been promoted. The role gate then
        # holds back changes in external systems (`core/standing.py`). Here the operator ends that doubt, which is refused if
        # the archive is known to have writes that this cluster lacks.
        gate = self.vault.role_gate
        if read_archives(ctx.view)[_require_primary(ctx).archive].is_behind or gate.doubt == BEHIND:
            raise InvalidRequest(BEHIND)
        # `is_requested=False` asks whether scheduled calls to external systems wait, as opposed to those that clients
        # cause.
        if not gate.reason_to_wait(is_requested=False):
            ctx.warn("nothing was waiting; if the archive cannot be read now, this outage will hold no job")
        # After a `raft recover`, jobs also wait for the operator. `without()` ends that wait, unless an archive has
        # lost writes. `is_resumed` stores the operator's declaration that no secondary was promoted.
        loss = read_loss(ctx.view).without()
        store_loss(ctx.view, structs.replace(loss, is_resumed=True))
        # `resume` may start jobs, which must not happen within this step. It gets the present `check_count`, so that it does
        # not end a doubt that arises in between.
        asyncio.get_running_loop().call_soon(gate.resume, gate.standing.check_count)
        return Response()

    @operation(
        "replication/dr/primary/demote", update=Demotion, sudo=True, calls_outside=True, works=Works.ON_SECONDARY
    )
    async def demote_primary(self, ctx: RequestContext, body: Demotion) -> Response:
        """Stop writes and background jobs, archive the last writes, and become a secondary. Repeating this is safe."""
        if ctx.request.wrap_ttl_seconds:
            raise InvalidRequest("the response of a demotion cannot be wrapped, because a secondary stores no tokens")
        if body.force:
            # In a stopped cluster, this raises unless the request would still be permitted after the lost writes.
            await self.archives.require_lasting_rights(ctx, self.vault.role.archive)
            await ctx.atomically(lambda step: self._demote_at_once(core_context(step)))
            return Response({"last_dr_wal": self.vault.role.last_segment})
        await ctx.atomically(lambda step: self._begin_demotion(core_context(step)))
        # The *demoter* is the background task that archives the last writes. It then ends `is_demoting`, and sets
        # `last_segment` unless another cluster has taken the archive over.
        vault = self.vault
        demoter = self.archives.archiver.demoter if self.archives.archiver else None
        if demoter is not None:
            await asyncio.wait([demoter.task], timeout=ARCHIVE_SECONDS_MAX)
        # Now the role tells the outcome:
        # * still `is_demoting`, or this node is sealed: the demotion is unfinished, and the client repeats the request.
        # * a secondary without `last_segment`: another cluster has taken the archive over.
        # * no secondary, and no `last_segment`: this cluster was promoted during the wait.
        # * with `last_segment`: all writes are archived.
        if vault.role.is_demoting or vault.is_sealed:
            raise _delayed(UNFINISHED, demoter.writer if demoter else None)
        if not vault.role.last_segment:
            raise InvalidRequest(OVERTAKEN if vault.role.is_secondary else "this cluster has just been promoted again")
        return Response({"last_dr_wal": vault.role.last_segment})

    def _begin_demotion(self, ctx: RequestContext) -> None:
        role = read_role(ctx.view)
        # A repeated request changes nothing: the demotion already runs, or is done.
        if not (role.is_demoting or role.last_segment):
            self._require_writer(_require_primary(ctx).archive)
            self.vault.propose_audit_checkpoints()
            # The settings are written again unchanged, because a secondary whose leader ran release 0.3.0 may have skipped a
            # change of them.
            store_archives(ctx.view, read_archives(ctx.view))
            store_role(ctx.view, structs.replace(role, mode=Mode.SECONDARY, is_demoting=True))

    def _demote_at_once(self, ctx: RequestContext) -> None:
        role = read_role(ctx.view)
        if not role.is_secondary:
            _require_primary(ctx)
            self.vault.propose_audit_checkpoints()
        store_role(ctx.view, structs.replace(role, mode=Mode.SECONDARY, is_demoting=False))
        store_pairings(ctx.view, {})

    def _require_writer(self, name: str) -> Writer:
        """Return the writer of an archive; raise a `RequestError` if this node has none, or if it is paused."""
        writer = self.archives.archiver.writers.get(name) if self.archives.archiver else None
        if writer is None:
            raise Unavailable(NO_LEADER)
        if writer.status.pause:
            raise InvalidRequest(f"the archive {name!r} is paused: {writer.status.pause}")
        return writer


def _require_primary(ctx: RequestContext) -> Role:
    """Return the cluster's role; raise `InvalidRequest` unless it is a primary."""
    role = read_role(ctx.view)
    if not role.is_primary:
        raise InvalidRequest(f"{NOT_A_PRIMARY}; its mode is {role.mode.value}")
    return role


def _delayed(message: str, writer: Writer | None) -> Unavailable:
    if writer is None:
        return Unavailable(message)
    cause = writer.status.pause or writer.status.fault
    return Unavailable(f"{message}. The cause: {cause}" if cause else message)

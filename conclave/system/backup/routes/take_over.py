"""sys/take-over: the operator's decision that this cluster is the newest one. See `core/standing.py`.

A cluster holds work back while another one may be newer: for example, it has started on old disks, and its archive has later
writes. A take-over gives such writes up for good, so it takes two requests. A read lists the effects, with an id that is
their hash. The write must repeat that id, and is rejected if the effects have changed since the read.

An *archive* is the cluster's continuous backup. Its writer *pauses* if the archive has another owner, or has writes that this
cluster lacks; a `Lack` describes those writes (`core/state/loss.py`). To *claim* an archive is to become its owner, and to
continue it with this cluster's state. `vault.role.archive` names the archive that the DR secondaries read.
"""

import asyncio
from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta, Struct, msgpack, structs

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.node.vault import Vault
from conclave.core.standing import BEHIND, State
from conclave.core.state.loss import Lack, read_loss, store_loss
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.storage.errors import StorageError
from conclave.system.backup.archive_settings import read_archives, read_pairings, store_archives
from conclave.system.backup.archiving.service import Archives
from conclave.system.backup.routes.archives import ArchiveOperations, ArchiveWrite
from conclave.tasks import together
lazy from conclave.system.backup.archiving.archiver import revoke_all_but
lazy from conclave.system.backup.archiving.evidence import newest_header

READ_SECONDS_MAX: Final = 10.0
CHANGED: Final = (
    "this is not the id of what would be given up now; if a copy of this cluster is running, stop it, "
    "then run `conclave operator take-over` again"
)
UNGUARDED: Final = "the archive cannot be read, so another primary may be working; if none is, add -force (force=true)"
CONSEQUENCES: Final = "Tokens that they revoked stay valid, and accounts whose leases they renewed are dropped."
RECOVERY: Final = f"Any writes that the recovery has lost are given up. {CONSEQUENCES}"
NO_SUCCESSOR: Final = (
    "This primary changes external systems without proof that no secondary was promoted. "
    "If one was, that drops its accounts and changes its passwords."
)
_UNSURE_OF_SUCCESSOR: Final = (State.UNREAD, State.EMPTIED, State.CUT_OFF, State.JUST_STARTED)
"""The states of a primary that waits, because it cannot tell whether a secondary was promoted."""


class TakeOver(Struct):
    id: Annotated[
        str, Meta(description="Required. The `id` from a read of this path; it confirms the `effects` shown there.")
    ] = ""
    force: Annotated[bool, Meta(description="Also take over from a working DR primary, which is demoted.")] = False


class Decision(Struct):
    """What a take-over would do.

    Attributes:
        effects: sentences about what the operator confirms.
        obstacles: sentences about the archives that stay paused even so.
        claimed: the paused archives that this cluster will claim.
        unread: the paused archives that cannot be read now, each with its end as this cluster last saw it. Only the writes
            up to that end are given up.
    """

    effects: list[str] = []
    obstacles: list[str] = []
    claimed: list[str] = []
    unread: dict[str, Lack] = {}

    @property
    def id(self) -> str:
        return sha256(msgpack.encode(self.effects)).hexdigest()[:16] if self.effects else ""


@dataclass
class TakeOverOperations:
    """The part of `sys/` about that decision."""

    vault: Vault
    archives: Archives

    # This read changes nothing. `writes=True` sends it to the leader, which runs the writers of the archives.
    @operation("take-over", read=True, writes=True, sudo=True, works=Works.ON_SECONDARY)
    async def read_take_over(self, ctx: RequestContext) -> Response:
        """Show the `effects` of a take-over, such as writes that are lost for good, and the `obstacles` to it."""
        del ctx
        decision = await self._decision()
        return Response({"id": decision.id, "effects": decision.effects, "obstacles": decision.obstacles})

    @operation("take-over", update=TakeOver, sudo=True, calls_outside=True, works=Works.ON_SECONDARY)
    async def decide_take_over(self, ctx: RequestContext, body: TakeOver) -> Response:
        """Declare this cluster the current one, as after a restore: it resumes requests, backups and rotations."""
        gate = self.vault.role_gate
        # The count rises if a new doubt comes up during this request. `gate.resume` then does not end that doubt.
        check_count = gate.standing.check_count
        decision = await self._decision()
        if not decision.effects:
            return Response(warnings=decision.obstacles or ["there is nothing to decide"])
        if body.id != decision.id:
            raise InvalidRequest(CHANGED)
        # Only the secondaries' archive would show that one of them was promoted.
        if self.vault.role.archive in decision.unread and not body.force:
            raise InvalidRequest(UNGUARDED)
        # The lost writes may have revoked this client's rights. For claimed archives, `prepare` checks that.
        for name in decision.unread:
            await self.archives.require_lasting_rights(ctx, name)
        settings = ArchiveOperations(self.vault, self.archives)
        claim = ArchiveWrite(take_over=True, force=body.force)
        claim_steps = [await settings.prepare(ctx, name, claim) for name in decision.claimed]

        def store(step: RequestContext) -> Response:
            for store_claim in claim_steps:
                store_claim(step)
            for name, lack in decision.unread.items():
                self._abandon(step, name, lack)
            # `without` also ends the wait after a recovery, if no archive with lost writes is left. `is_resumed` stores the
            # operator's word that no secondary was promoted.
            loss = read_loss(step.view).without(*decision.unread)
            store_loss(step.view, structs.replace(loss, is_resumed=loss.is_resumed or NO_SUCCESSOR in decision.effects))
            return Response()

        response = await ctx.conclude(lambda step: store(core_context(step)))
        if NO_SUCCESSOR in decision.effects:
            gate.resume(check_count)
        if archiver := self.archives.archiver:
            # `status` waits briefly for the new writers. It also reports their state to the standbys, so that they have it
            # before the next election.
            await together(map(archiver.status, archiver.writers))
        return response

    def _abandon(self, ctx: RequestContext, name: str, lack: Lack) -> None:
        """Give up the lost writes of an unreadable archive, and revoke the secondaries that they may have revoked."""
        if read_loss(ctx.view).lacks.get(name) != lack:
            raise InvalidRequest(CHANGED)
        archives = read_archives(ctx.view)
        archives[name] = structs.replace(archives[name], is_behind=False, abandoned_ns=lack.time_ns)
        store_archives(ctx.view, archives)
        if lack.revoked:
            kept = {key: pairing for key, pairing in read_pairings(ctx.view).items() if key not in lack.revoked}
            revoke_all_but(self.vault, ctx, kept)

    async def _decision(self) -> Decision:
        vault = self.vault
        archiver = self.archives.archiver
        if vault.role.is_secondary:
            raise InvalidRequest("a DR secondary takes nothing over; use `conclave operator replication promote`")
        decision = Decision()
        if vault.role_gate.loss.is_recovered:  # by `raft recover`
            decision.effects.append(RECOVERY)
        writers = archiver.writers if archiver else {}
        for name, writer in sorted(writers.items()):
            pause_reason = writer.status.pause
            if not pause_reason:
                continue
            # A node with `pause_jobs` may be a copy of the cluster. It takes an archive over only to give up lost writes.
            if vault.jobs.is_paused and pause_reason != BEHIND:
                decision.obstacles.append(f'The archive "{name}" stays paused: {pause_reason}')
            else:
                await self._add_archive(decision, name, writer.status.settings.url, writer.lack)
        is_waiting = vault.role_gate.standing.as_primary in _UNSURE_OF_SUCCESSOR
        if is_waiting or vault.role.archive in decision.unread:
            decision.effects.append(NO_SUCCESSOR)
        return decision

    async def _add_archive(self, decision: Decision, name: str, url: str, lack: Lack | None) -> None:
        """Read a paused archive, and add to the decision what taking it over would do."""
        # the archive                                    goes into     writes are given up until
        # is read; its last segment is this cluster's    `claimed`     the end of that segment
        # is read; it is another cluster's, or empty     `claimed`     the end of `lack`, if there is one
        # cannot be read; there is a `lack`              `unread`      the end of `lack`
        # cannot be read; there is no `lack`             `obstacles`   -
        place = f'the archive "{name}" ({url})'
        date_ns = lack.date_ns if lack else 0  # the end of the writes that are given up; 0 if there are none
        try:
            async with asyncio.timeout(READ_SECONDS_MAX):
                newest = await newest_header(await self.archives.open(self.vault.reading(), name))
        except (InvalidRequest, StorageError, TimeoutError) as error:
            if lack is None:
                decision.obstacles.append(f'The archive "{name}" stays paused: {str(error) or "it does not respond"}')
                return
            decision.unread[name] = lack
        else:
            decision.claimed.append(name)
            if newest and newest.owner == self.vault.membership.cluster_id:
                date_ns = newest.until_ns
            else:
                owner = f" The cluster {newest.owner} can no longer write there." if newest else ""
                decision.effects.append(f"This cluster continues {place} with its own state.{owner}")
        if date_ns:
            decision.effects.append(
                f"The writes up to {rfc3339(date_ns)} that only {place} has are given up. {CONSEQUENCES}"
            )
        if lack and lack.revoked:
            decision.effects.append(f"These secondaries are revoked: {', '.join(lack.revoked)}.")

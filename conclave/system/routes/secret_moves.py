"""sys/move-secret: moves a versioned secret on the server. Vault and OpenBao do not have it.

A token needs no rule for this path (`is_granted`). Instead, policies judge the reads, writes and deletion that the move
stands for. The engine does the work in atomic steps (`engines/kv/moves.py`). In each step, it gets a `Side` for the source
and one for the target. It names each of those requests to `Side.require`, and `StandIns` authorizes and audits it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.context.targets import located
from conclave.core.local_node import LocalNode
from conclave.core.request.approvals.watches import note_arrival
from conclave.sdk.engine import Later, MountContext, Operation, Response, Works, operation
from conclave.sdk.engine.recovery import Move, MovingStore, Side
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import decode_fields
lazy from conclave.core.request.inner.stand_ins import StandIns


class MoveFields(Struct):
    """A secret and its new path."""

    source: Annotated[str, Meta(description="Required. The API path of the secret: `secret/data/old`.")] = ""
    target: Annotated[str, Meta(description="Required. Its new API path, in any mount of kv version 2.")] = ""
    source_revision: Annotated[str, Meta(description="Move only if the source has this `conclave_revision`.")] = ""
    target_revision: Annotated[
        str,
        Meta(
            description="The `conclave_revision` of an existing target, which then gets the source's versions after "
            "its own, and the source's metadata. Without it, the target must not exist."
        ),
    ] = ""


@dataclass
class SecretMoveOperations:
    """The part of `sys/` that moves secrets."""

    node: LocalNode

    @operation("move-secret", read=MoveFields, is_granted=True, works=Works.IN_NAMESPACES)
    def check_secret_move(self, ctx: RequestContext, body: MoveFields) -> Later:
        """Check a move, and change nothing. It fails as the move's first step would, or returns its warnings."""

        async def respond() -> Response:
            await _validate_and_load_engines(ctx, body)
            stand_ins = StandIns(self.node, ctx)
            source, target = _sides(stand_ins, ctx, body)
            _store_of(core_context(source.ctx)).new_move().check(source, target)
            return Response({"source": body.source, "target": body.target})

        return respond()

    @operation("move-secret", update=MoveFields, is_granted=True, works=Works.IN_NAMESPACES)
    async def move_secret(self, ctx: RequestContext, body: MoveFields) -> Response:
        """Move a secret of kv version 2 with its metadata, and the times, authors and states of its versions."""
        await _validate_and_load_engines(ctx, body)
        stand_ins = StandIns(self.node, ctx)
        move: Move | None = None

        def advance(step: MountContext) -> bool:
            """Do one step, and tell whether the move is complete. Each step checks the client's rights again."""
            nonlocal move
            source, target = _sides(stand_ins, core_context(step), body)
            move = move or _store_of(core_context(source.ctx)).new_move()
            # A deletion of the target's mount or namespace may be waiting for an approval. It must notice this write.
            note_arrival(core_context(target.ctx).view, target.ctx.mount.uuid)
            return move.step(source, target)

        with stand_ins.recording():
            while not await ctx.atomically(advance):
                pass
        return Response({"source": body.source, "target": body.target})


async def _validate_and_load_engines(ctx: RequestContext, body: MoveFields) -> None:
    _, unknown = decode_fields(MoveFields, ctx.request)
    # An unknown field may be `dry_run`, or a misspelt revision. Ignoring it would move a secret against the client's will.
    if unknown:
        raise InvalidRequest(f"unknown fields: {', '.join(unknown)[:200]}; to check a move, send a read")
    for field, path in (("source", body.source), ("target", body.target)):
        # The HTTP layer rejects such paths in a direct request.
        has_invalid_segment = any(segment in ("", ".", "..") for segment in path.split("/"))
        if has_invalid_segment or not path.isprintable():
            raise InvalidRequest(f'{field} must be the API path of a secret, such as "secret/data/shop"')
        view, location = located(ctx.view, path)
        await view.load_engines([location.mount] if location.mount else [])


def _sides(stand_ins: StandIns, step: RequestContext, body: MoveFields) -> tuple[Side, Side]:
    source = _side(stand_ins, step, body.source, body.source_revision)
    target = _side(stand_ins, step, body.target, body.target_revision)
    if (source.ctx.mount.uuid, source.name) == (target.ctx.mount.uuid, target.name):
        raise InvalidRequest("the source and the target are the same")
    return source, target


def _side(stand_ins: StandIns, step: RequestContext, path: str, revision: str) -> Side:
    # The right to read is checked first, because the error of `_store_of` tells what is mounted at the path. Nothing is read
    # here, so the audit log records only a denial.
    ctx = stand_ins.require(step, Operation.READ, path, {}, is_recorded=False)
    relative_path = ctx.location.relative_path
    name = relative_path.removeprefix(_store_of(ctx).secrets_area)
    mount_path = path.removesuffix(relative_path)
    return Side(ctx, name, require=partial(_require, stand_ins, step, mount_path), revision=revision)


def _require(
    stand_ins: StandIns, step: RequestContext, mount_path: str, wanted: Operation, path: str, fields: Mapping[str, Any]
) -> None:
    stand_ins.require(step, wanted, mount_path + path, fields)


def _store_of(ctx: RequestContext) -> MovingStore:
    engine = ctx.engine
    if not isinstance(engine, MovingStore) or not ctx.location.relative_path.startswith(engine.secrets_area):
        raise InvalidRequest('only secrets of kv version 2 can be moved, by paths such as "secret/data/shop"')
    return engine

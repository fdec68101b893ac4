"""Recovers a secret, or a folder of secrets, from a loaded snapshot into the live state.

The *source* is the context of an engine at a path in the snapshot, and the *target* that of the live engine at the request's
path (`sources.py`). A recovery is a *copy* if the two paths differ.

Each secret of a folder becomes a request of its own, so that policies and audit devices see it. Secrets that the snapshot
lacks stay. Equal ones are not written, so a recovery can be repeated without pushing out old versions.
"""

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct, structs

from conclave.core.context.permissions import acl_of
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.node.forwarding import Executor, Reply
from conclave.core.request.outcomes import LOST_IN_THE_MIDST, Outcome
from conclave.sdk.engine import MountContext, Request, Response, Step
from conclave.sdk.engine.recovery import SecretStore
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, Sealed, Unavailable
from conclave.sdk.listing import Page, list_merged
from conclave.sdk.search import Detail
from conclave.system.backup.recovery.sources import Source, is_copy, live_target, source_path_of
from conclave.tasks import together
lazy from conclave.core.search.visibility import Visibility

SECRETS_AT_ONCE: Final = 16
"""These share a disk sync."""
FAILURES_MAX: Final = 100
"""After this many, a response is sent, and the next request continues."""
NOT_RECOVERABLE: Final = (
    'only secrets of kv and cubbyhole ("secret/data/app"), policies ("sys/policies/acl/app"), roles ("pki/roles/web") '
    'and mounts ("sys/mounts/pki", "sys/auth/approle") can be recovered'
)
_UNCHANGED: Final = {"unchanged": True}


def recover_secret(ctx: RequestContext, source: Source) -> Step:
    """Return the step that writes the source to the request's path."""
    engine, name = _secret_of(live_target(ctx))
    past_engine, past_name = _secret_of(source)
    if not name or not past_name:
        raise InvalidRequest("the path of a folder ends in a slash")
    data = past_engine.secret_at(source, past_name)
    if data is None:
        raise NotFound("the snapshot has no such secret, or the secret was deleted at that time")
    is_same_secret = engine is past_engine and name == past_name and not is_copy(ctx)
    # With `past`, kv version 2 also gives a removed secret its settings back, such as its custom metadata.
    past = source if is_same_secret else None
    # Only the requests that `recover_folder` sends skip an equal secret. A request for a single secret always writes.
    skips_equal = ctx.request.snapshot is not None and ctx.request.snapshot.is_in_folder

    def write(step: MountContext) -> Response:
        target = live_target(core_context(step))
        if target.engine is not engine:
            raise Unavailable("the mount has changed its version; try again")
        if skips_equal and engine.secret_at(target, name) == data:
            return Response(_UNCHANGED)
        return engine.recover(target, name, data, past)

    return write


def _secret_of(ctx: RequestContext) -> tuple[SecretStore, str]:
    """Return the engine, and the name of the secret or folder in it: "team/db" for "secret/data/team/db"."""
    engine = ctx.engine
    path = ctx.location.relative_path
    if not isinstance(engine, SecretStore) or not path.startswith(engine.secrets_area):
        raise InvalidRequest(NOT_RECOVERABLE)
    return engine, path.removeprefix(engine.secrets_area)


class _Report(Struct):
    """The response for a folder.

    `next` tells where the next request continues, and is empty at the end. It is a position in the list of names, because the
    client may have no right to see the name at that position.
    """

    recovered: int = 0
    unchanged: int = 0
    denied: int = 0
    failed: dict[str, str] = {}
    next: str = ""

    def count(self, path: str, outcome: Outcome | Reply) -> None:
        if isinstance(outcome, Reply):  # The leader has no outcome: the write did not happen, or that is unknown.
            raise Unavailable(LOST_IN_THE_MIDST)
        if isinstance(outcome, (Sealed, Unavailable)):
            raise outcome
        if isinstance(outcome, Response):
            if outcome.data == _UNCHANGED:
                self.unchanged += 1
            else:
                self.recovered += 1
        elif isinstance(outcome, PermissionDenied):
            self.denied += 1
        elif not isinstance(outcome, NotFound):  # `NotFound` means that the snapshot has the secret as deleted.
            self.failed[path] = ", ".join(outcome.messages)


async def recover_folder(
    ctx: RequestContext, source: Source, executor: Executor, after: int, has_time: Callable[[], bool]
) -> Response:
    """Recover the secrets below the source, except for the first `after` of them."""
    _secret_of(live_target(ctx))  # This rejects a target that holds no secrets.
    is_known = await _known_names(ctx, source) if is_copy(ctx) else None
    names = await _names_below(source)
    report = _Report()
    for start in range(after, len(names), SECRETS_AT_ONCE):
        has_progressed = start > after  # Each request recovers at least one piece, even without time left.
        if has_progressed and (not has_time() or len(report.failed) >= FAILURES_MAX):
            report.next = str(start)
            break
        piece = names[start : start + SECRETS_AT_ONCE]
        requests = [_request_for(ctx.request, name) for name in piece if is_known is None or await is_known(name)]
        report.denied += len(piece) - len(requests)
        outcomes = await together(_execute(executor, each) for each in requests)
        for request, outcome in zip(requests, outcomes, strict=True):
            report.count(request.path, outcome)
    if report.denied or report.failed:
        ctx.warn(f"Not all secrets were recovered: {report.denied} denied, {len(report.failed)} failed.")
    return Response(structs.asdict(report))


async def _known_names(ctx: RequestContext, source: Source) -> Callable[[str], Awaitable[bool]]:
    """Return a test for the names below the source: whether the client's policies would let it learn that name there.

    A copy needs this test, because it creates the names in a target folder, where the client may be able to list them.

    Raises:
        PermissionDenied: it could learn none.
    """
    engine, folder = _secret_of(source)
    assert ctx.token_record is not None, "snapshots need a token"
    # The token's policies name paths from the token's own namespace, so the mount's path must start there, too.
    home = ctx.view.above(ctx.token_record.namespace_id)
    mount_path = source_path_of(ctx).removeprefix(home.namespace.path).removesuffix(source.location.relative_path)
    # *Disclosures* are the operations that show the names of secrets, such as a list or a read. Without them, the engine
    # has no folders to recover, and `_names_below` rejects the request.
    disclosures = () if engine.searchable is None else engine.searchable.disclosures
    visibility = Visibility(acl_of(home, ctx.token_record), mount_path, disclosures, folder)

    async def approach(path: str) -> None:
        """Judge the folders above a path one by one, and let other requests run between them."""
        for _ in visibility.approach(path):
            await asyncio.sleep(0)

    async def is_known(name: str) -> bool:
        await approach(folder + name)
        await asyncio.sleep(0)
        # `with_data` is how much the client may see of a secret that has data. Any level above `NOTHING` includes its name.
        return visibility.access(folder + name).with_data > Detail.NOTHING

    await approach(folder)
    if disclosures and not visibility.knows_names_in(folder):
        raise PermissionDenied("permission denied: recovering a folder to another path needs the right to list it")
    return is_known


async def _names_below(source: Source) -> list[str]:
    engine, folder = _secret_of(source)
    if engine.searchable is None:
        raise InvalidRequest("only folders of kv can be recovered")
    scan = list_merged(source.storage, [each + folder for each in engine.searchable.directories], Page(), is_deep=True)
    listing = scan if isinstance(scan, Response) else await scan
    names: list[str] = listing.data.get("keys", [])
    if not names:
        raise NotFound("the snapshot has no such folder")
    return names


def _request_for(folder: Request, name: str) -> Request:
    access = folder.snapshot
    assert access is not None, "a recovery has a snapshot"
    source_path = access.source_path + name if access.source_path else ""  # Empty stands for the request's own path.
    access = structs.replace(access, source_path=source_path, is_in_folder=True)
    return structs.replace(
        folder, id=str(uuid.uuid4()), path=folder.path + name, query={}, wrap_ttl_seconds=0, snapshot=access
    )


async def _execute(executor: Executor, request: Request) -> Outcome | Reply:
    settled: asyncio.Future[Outcome | Reply] = asyncio.get_running_loop().create_future()

    def settle(outcome: Outcome | Reply) -> None:
        if not settled.done():  # The wait may have been cancelled.
            settled.set_result(outcome)

    executor.execute(request, b"", settle)  # The id is empty, because only a forwarded request has one.
    return await settled

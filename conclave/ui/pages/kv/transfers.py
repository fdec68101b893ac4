"""Copies, moves, deletes and undeletes secrets and folders with the code of the `kv` commands (`conclave/copying/`).

`ask` shows the form, `preview` begins a dry run, and `start` begins the real run. One request handles one *batch* of at most
`BATCH_SECRETS` secrets, and `go_on` takes each further batch of either run. The form has the whole state as a `Job`, so any
node can take the next batch.

Only secrets that the preview has found are overwritten, deleted or undeleted. For that, the preview keeps a digest of these
secrets for each batch, and a batch of the real run must have one of the digests. So if such a batch fails halfway, the rest
needs a new preview.
"""

import hashlib
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct
from starlette.responses import Response

from conclave.copying.kv import trees
from conclave.copying.kv.reading import read_state
from conclave.copying.outcome import Outcome, Report
from conclave.copying.remote import Refused, Remote, concurrently
from conclave.formats.timestamps import parse_moment, rfc3339
from conclave.sdk.errors import InvalidRequest
from conclave.ui import filters
from conclave.ui.context import PageContext
from conclave.ui.forms import check_confirmed
from conclave.ui.pages.kv.folders import ANY_NAME
from conclave.ui.pages.kv.places import Place, place_at
from conclave.ui.pages.kv.remote import with_remote
from conclave.ui.pages.kv.store import VERSIONED, Store, is_folder, secret_action, secret_page
from conclave.ui.pages.kv.values import DAMAGED
from conclave.ui.routing import page
lazy from conclave.copying.kv.copying import Transfer

BATCH_SECRETS: Final = 100
LISTED_MAX: Final = 100
"""Paths that a page names for each kind of result; further ones are only counted."""


class Job(Struct):
    """The hidden state of the form.

    Attributes:
        after: the last path of the last batch.
        done: the number of secrets that this run has handled.
        total: the number of secrets in the preview.
        previewed: a digest of the paths that each batch of the preview would overwrite, delete or undelete.
        counts: by result: that of an `Outcome`, "conflict", "failed" or "skipped".
        listed: the first paths of each result, with their remarks.
        since: for an undelete, the time from which deletions are undone. Other jobs have the time of their preview, so that
            the result of a delete can offer to undo it.
    """

    verb: Literal["copy", "move", "delete", "undelete"]
    target: str = ""
    is_current_only: bool = False
    is_permanent: bool = False
    overwrites: bool = False
    is_preview: bool = True
    is_finished: bool = False
    after: str | None = None
    done: int = 0
    total: int = 0
    previewed: set[str] = set()
    counts: dict[str, int] = {}
    listed: dict[str, list[tuple[str, str]]] = {}
    since: str = ""

    def add(self, outcome: Outcome) -> None:
        if outcome.is_failure:
            result = "failed"
        elif outcome.is_conflict:
            result = "conflict"
        else:
            result = outcome.result or "skipped"
        self.counts[result] = self.counts.get(result, 0) + 1
        findings = (f"{filters.sentence(each.reason)} {each.remedy}" for each in outcome.skipped + outcome.notes)
        remarks = " ".join([*outcome.losses, *findings])
        rows = [*self.listed.get(result, ()), (outcome.path, remarks)]
        with_remarks = [(path, text) for path, text in rows if text]
        without_remarks = [(path, text) for path, text in rows if not text]
        self.listed[result] = [*with_remarks, *without_remarks][:LISTED_MAX]

    def check(self, endangered: Iterable[str]) -> None:
        """Record the paths that a batch overwrites, deletes or undeletes; after the preview, reject others.

        A caller can append a secret's version or losses to its path. A change of those then stops the run, too.
        """
        paths = list(endangered)
        digest = hashlib.sha256(msgspec.json.encode(paths)).hexdigest()[:16]
        if self.is_preview:
            self.previewed.add(digest)
        elif paths and digest not in self.previewed:
            raise InvalidRequest(
                f"stopped after {self.done} of {self.total}: the other secrets have changed since the preview"
            )


@secret_page("copy")
@secret_page("move")
@secret_page("delete")
@page("data/{name...}", view="undelete", engine=VERSIONED)
async def ask(ctx: PageContext, name: str) -> Response:
    source = Place(Store(ctx), name)
    return await _render("kv/transfer.html", source, _new_job(ctx, ctx.query.get("to", source.full_name)))


@secret_action("preview")
async def preview(ctx: PageContext, name: str) -> Response:
    return await _advance(ctx, name, _new_job(ctx, ctx.form.get("target", "")))


@secret_action("start")
async def start(ctx: PageContext, name: str) -> Response:
    job = _job_in(ctx)
    if job.verb == "delete" and job.is_permanent:
        check_confirmed(ctx, ctx.mount.path + name)
    job.overwrites = "overwrite" in ctx.form
    job.is_preview = False
    job.total = job.done
    job.after = None
    job.done = 0
    job.counts = {}
    job.listed = {}
    return await _advance(ctx, name, job)


@secret_action("continue")
async def go_on(ctx: PageContext, name: str) -> Response:
    return await _advance(ctx, name, _job_in(ctx))


def _new_job(ctx: PageContext, target: str) -> Job:
    verb = ctx.query.get("view")
    recently = f"{filters.duration(trees.RECENT_SECONDS)} ago"
    since = ctx.form.get("since", ctx.query.get("since", recently))
    fields = {
        "verb": verb,
        "since": since if verb == "undelete" else rfc3339(time.time_ns()),
        "target": target,
        "is_current_only": "current_only" in ctx.form,
        "is_permanent": "permanent" in ctx.form or not Store(ctx).is_versioned,
    }
    return _decoded(msgspec.json.encode(fields))  # Decoding checks the verb, which comes from the address.


def _job_in(ctx: PageContext) -> Job:
    return _decoded(ctx.form.get("job", ""))


def _decoded(text: str | bytes) -> Job:
    try:
        return msgspec.json.decode(text, type=Job)
    except msgspec.DecodeError:
        raise InvalidRequest(DAMAGED) from None


async def _advance(ctx: PageContext, name: str, job: Job) -> Response:
    source = Place(Store(ctx), name)
    try:
        target = source if job.verb in ("delete", "undelete") else await _target(job, source)
        await with_remote(ctx, partial(_run_batch, job, source, target))
    except InvalidRequest as error:
        return await _render("kv/transfer.html", source, job, status=400, error=filters.message(error))
    if job.target and not job.is_preview:
        target.store.note_write()  # If the target is the cubbyhole, signing out must now ask first.
    state = msgspec.json.encode(job).decode()
    # The page needs the token's capabilities. For a folder, those at a made-up secret in it stand for all.
    probe = name + ANY_NAME if is_folder(name) else name
    may = (await source.store.secret(probe)).may
    return await _render("kv/transfer_progress.html", source, job, target=target, state=state, may=may)


async def _target(job: Job, source: Place) -> Place:
    """Interpret the typed path only once: its meaning can depend on the secrets that exist."""
    # In the preview's first batch, `job.target` is as the person has typed it. Later it is the full name stored below.
    is_typed = job.is_preview and job.after is None
    # `like` makes the target a folder or a secret, as the source is: for the secret "dev/db", "prod/" becomes "prod/db".
    target = (await place_at(source.store.ctx, job.target, is_literal=not is_typed)).like(source)
    job.target = target.full_name
    return target


def _run_batch(job: Job, source: Place, target: Place, remote: Remote) -> None:
    report = Report()
    found: Iterable[str]
    if is_folder(source.name):
        found = trees.walk(remote, source.tree, report, with_itself=False, after=job.after)
    else:
        found = [""]  # Paths are relative to the source, so this is the secret itself.
    paths = list(islice(found, BATCH_SECRETS))
    if job.verb == "delete":
        # A permanent delete cannot be undone, so a version that was written since the preview must stop the run, too.
        loses_versions = job.is_permanent and source.store.is_versioned
        job.check(concurrently(partial(_with_version, remote, source), paths, remote) if loses_versions else paths)
        outcomes = list(
            trees.delete(remote, source.tree, paths, is_permanent=job.is_permanent, is_dry_run=job.is_preview)
        )
    elif job.verb == "undelete":
        outcomes = _undelete(job, source, remote, paths, report)
    else:
        outcomes = _transfer(job, source, target, remote, paths)
    # `walk` and `find_deleted` put their errors into `report.skipped`, and their notes into `report.changed`.
    outcomes += [Outcome(each.path, is_failure=True, skipped=[each]) for each in report.skipped]
    outcomes += [Outcome(each.path, notes=[each]) for each in report.changed]
    for outcome in outcomes:
        job.add(outcome)
    job.done += len(paths)
    job.is_finished = len(paths) < BATCH_SECRETS
    if paths:
        job.after = paths[-1]


def _with_version(remote: Remote, source: Place, path: str) -> str:
    """Return a path with its newest version, if the token may know that."""
    with suppress(Refused):
        if state := read_state(remote, source.tree, path):
            return f"{path} {state.current_version}"
    return path


def _undelete(job: Job, source: Place, remote: Remote, paths: list[str], report: Report) -> list[Outcome]:
    if not source.store.is_versioned:
        raise InvalidRequest("this engine keeps no deleted secrets")
    try:
        since_ns = parse_moment(job.since, time.time_ns())
    except ValueError as error:
        raise InvalidRequest(f"invalid time: {error}") from None
    if not 0 <= since_ns / 1e9 <= time.time() + trees.CLOCK_SKEW_SECONDS_MAX:
        raise InvalidRequest("invalid time: it must be between 1970 and now")
    job.since = rfc3339(since_ns)  # "1 hour ago" must not move between the preview and the last batch.
    found = list(trees.find_deleted(remote, source.tree, paths, report, since_seconds=since_ns / 1e9))
    job.check(f"{each.path} {each.newest.version}" for each in found)
    return list(trees.undelete(remote, source.tree, found, is_dry_run=job.is_preview))


def _transfer(job: Job, source: Place, target: Place, remote: Remote, paths: list[str]) -> list[Outcome]:
    transfer = partial(
        Transfer,
        remote,
        source.tree,
        target.tree,
        is_move=job.verb == "move",
        is_recursive=is_folder(source.name),
        is_current_only=job.is_current_only,
        # A preview shows a different secret as a conflict, not as a failure.
        overwrites=job.overwrites or job.is_preview,
    )
    #   the run                    a dry run, whose conflicts go to `job.check`   the transfer
    #   preview                    yes; its outcomes are the result               no
    #   real, with `overwrites`    yes; other conflicts stop the run              yes
    #   real, without it           no, because nothing can be overwritten         yes
    if job.is_preview or job.overwrites:
        planned = list(transfer(is_dry_run=True).run(paths))
        job.check(f"{each.path} {each.losses}" for each in planned if each.is_conflict)
        if job.is_preview:
            return planned
    return list(transfer().run(paths))


async def _render(template: str, source: Place, job: Job, error: str = "", **values: Any) -> Response:
    crumbs = await source.store.crumbs_below(source.name)
    return source.store.ctx.render(
        template, source=source, job=job, error=error, crumbs=crumbs, current_tab="", **values
    )

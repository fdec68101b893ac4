"""Builds the full and delta CRLs of each authority, and decides when.

A CRL is a signed list of revoked certificates. A *full* CRL has all of them, and a *delta* CRL only those since a full one,
its *base*. An *authority* is the issuers with one subject and key (`catalog.py`). `crl_store.py` keeps its revocations as
*entries* at consecutive positions, in pages. A `Selection` is a range of these, without those that expired before the
*cutoff*.

A CRL is renewed before it expires, and a revocation is published within seconds, whatever the settings.

A small CRL is built in the step that makes it necessary. A large one is read cooperatively and signed in a thread, by
the task `crl/<authority>`; revocations that arrive meanwhile share the next build. Of two concurrent builds, only the
first to finish is published, so CRL numbers never repeat. A restore would set them back; see `lowest_number`.

An *external* key stays in an HSM or on another server, its *holder*. Such a key never signs within the step that makes a CRL
necessary, so that change is stored even while the holder is down. The task is retried until the holder signs.

A revocation appends an entry and calls `update` or `schedule`. Other changes call `refresh`, which raises the `revision`. In
both cases `_due_times` compares the state with the published CRLs.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from cryptography import x509
from msgspec import structs

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.extensions import Extension, delta_locations, extension
from conclave.engines.pki.encoding.settings import CrlSettings, crl_settings_of
from conclave.engines.pki.encoding.signing import LinkedKey, signature
from conclave.engines.pki.store.catalog import CRL_SIGNING, Issuer, catalog_of, locations_of, signing_key_of
from conclave.engines.pki.store.crl_store import (
    DELTA,
    FULL,
    PAGE_ENTRIES,
    SMALL_PAGES_MAX,
    CrlState,
    CrlStore,
    Entries,
    Published,
    Selection,
)
from conclave.sdk import Context, InvalidRequest, MountContext, Response, Step, Unavailable, cooperatively
from conclave.sdk.formats import NANOSECONDS, parse_seconds

TASK_PREFIX: Final = "crl/"
STEP_BUILDS_MAX: Final = 3
"""Authorities whose CRLs one step builds; tasks build the others."""
STEP_KEY_BITS_MAX: Final = 4096
"""A signature with a larger key takes too long for a step."""
FUTURE_SECONDS_MAX: Final = 10
"""A CRL that is dated further ahead was built with a wrong clock, and clients reject it."""
HOLDER_WAIT_SECONDS_MAX: Final = 3
"""How long a revocation waits for its CRL from an external key."""
BURST_SECONDS: Final = 3
"""With `auto_rebuild`, revocations within this time after a build share the next one."""
_POLL_SECONDS: Final = 0.01
_AT_ONCE: Final = 0
"""A due time, in seconds since 1970, that has always passed."""
_NO_BASE: Final = -1
"""The number of the base CRL for a full CRL, which has none."""


class _Draft(NamedTuple):
    """A CRL that lacks its signature."""

    record: Published  # still without `before` and `after`, the bytes around its entries, which include the signature
    unsigned: der.UnsignedCrl

    def signed(self, crl_signature: bytes) -> Published:
        before, after = self.unsigned.frame(crl_signature)
        return structs.replace(self.record, before=before, after=after)


class _Build:
    """One build of a CRL, for the state at its start.

    A build reads the pages of its selection, drafts its CRLs, signs them, and publishes them. `try_at_once` does all that
    within the current step. `cooperatively` lets other requests run in between, and leaves the publication to a later step.
    """

    def __init__(self, ctx: MountContext, issuer: Issuer, kind: str) -> None:
        settings = crl_settings_of(ctx.storage)
        now = ctx.wall_ns // NANOSECONDS
        self._issuer = issuer
        self._key = signing_key_of(ctx.storage, issuer.key_id)
        self._store = CrlStore(ctx.storage, issuer.authority)
        self._state = _state_of(ctx, self._store)
        self._number = max(self._state.crl_number + 1, lowest_number(ctx))
        # Without a base, this build is a full one. That includes a requested delta CRL while no full one is published.
        self._base = self._store.published(FULL) if kind == DELTA else None
        self._validity = now, now + parse_seconds(settings.expiry)
        self._is_disabled = settings.disable
        self._selection = Selection(self._first_position(), self._state.end, self._state.cutoff)
        self._delta_urls: list[Extension] = []
        with suppress(InvalidRequest):  # a template without a value must not prevent a revocation
            self._delta_urls = delta_locations(locations_of(ctx.storage, issuer.id, issuer.settings))

    def _first_position(self) -> int:
        if self._is_disabled:  # The CRL is empty.
            return self._state.end
        if self._base is not None:  # A delta CRL has the entries since its base.
            return self._base.selection.end
        return self._state.start

    def try_in_step(self, ctx: Context) -> bool:
        """Build and publish the CRL now if that is quick; return whether it was."""
        return self._selection.is_small and self._issuer.kind.bits <= STEP_KEY_BITS_MAX and self.try_at_once(ctx)

    def try_at_once(self, ctx: Context) -> bool:
        """Build and publish the CRL now unless its key is external; return whether it was."""
        if isinstance(self._key, LinkedKey):
            return False
        pages = list(self._store.read_counted(self._selection))
        crls = {}
        for kind, draft in self._drafts(pages).items():
            crls[kind] = draft.signed(draft.unsigned.scheme.sign(self._key, draft.unsigned.content))
        self._publish(crls, self._next_start(pages), ctx)
        return True

    async def cooperatively(self, ctx: MountContext) -> Step:
        """Build the CRL while other requests go on, and return the step that publishes it."""
        pages = [page async for page in cooperatively(self._store.read_counted(self._selection), SMALL_PAGES_MAX)]
        drafts = await ctx.in_thread(lambda: self._drafts(pages))
        crls = {}
        for kind, draft in drafts.items():
            crls[kind] = draft.signed(await signature(ctx, self._key, draft.unsigned.scheme, draft.unsigned.content))
        return partial(self._publish, crls, self._next_start(pages))

    def _next_start(self, pages: Sequence[Entries]) -> int:
        """Return the position at which later builds can start: after the leading pages without a selected entry.

        Only a full CRL that is not disabled has read the pages from the start, so other builds keep the position.
        """
        if self._base is not None or self._is_disabled:
            return self._state.start
        emptied_pages = list(takewhile(lambda page: not page.entry_count, pages))
        first_needed_page = self._selection.pages.start + len(emptied_pages)
        return min(self._selection.end, first_needed_page * PAGE_ENTRIES)

    def _drafts(self, pages: Sequence[Entries]) -> dict[str, _Draft]:
        """Return the CRLs of this build by kind. A full CRL comes with an empty delta CRL, which has the next number."""
        number = self._number
        selection = self._selection
        if self._base is not None:
            return {DELTA: self._draft(number, selection, pages, base=self._base.number)}
        nothing = Selection(selection.end, selection.end, selection.cutoff)
        return {
            FULL: self._draft(number, selection, pages, base=_NO_BASE),
            DELTA: self._draft(number + 1, nothing, [], base=number),
        }

    def _draft(self, number: int, selection: Selection, pages: Sequence[Entries], *, base: int) -> _Draft:
        issuer = self._issuer
        contents = [page.content for page in pages]
        listed = crl_extensions(issuer, number, base)
        if base == _NO_BASE:  # A full CRL tells clients where its delta CRL is.
            listed += self._delta_urls
        this_update, next_update = self._validity
        record = Published(
            number=number,
            revision=self._state.revision,
            this_update=this_update,
            next_update=next_update,
            selection=selection,
            before=b"",
            after=b"",
            entry_bytes=sum(map(len, contents)),
            entry_count=sum(page.entry_count for page in pages),
        )
        issuer_name = issuer.certificate.subject_der
        return _Draft(record, der.unsigned_crl(issuer_name, issuer.revocation_scheme, self._validity, contents, listed))

    def _publish(self, crls: dict[str, Published], start: int, ctx: Context) -> Response:
        """Store the CRLs, unless another build or a `refresh` has changed the state since this build began."""
        store = CrlStore(ctx.storage, self._issuer.authority)
        state = store.state()
        if state.crl_number != self._state.crl_number or state.revision != self._state.revision:
            return Response()
        for kind, crl in crls.items():
            store.publish(kind, crl)
        state.crl_number = crls[DELTA].number  # Each build has a delta CRL, and that has its highest number.
        state.start = start
        store.save(state)
        if FULL in crls:
            path = f"issuer/{self._issuer.id}/crl"
            number = crls[FULL].number
        else:
            path = f"issuer/{self._issuer.id}/crl/delta"
            number = crls[DELTA].number
        ctx.emit("pki/crl-rotate", path, issuer_id=self._issuer.id, crl_number=number)
        return Response()


def lowest_number(ctx: MountContext) -> int:
    """Return the lowest number for a new CRL: the time of the last restore, in microseconds.

    CRL numbers must rise (RFC 5280, section 5.2.3), but a restore sets the stored number back, and clients may have CRLs with
    higher ones. This time is above the numbers of all CRLs from before the restore, including those that it has lost.
    """
    return ctx.restored_ns // 1000


def _state_of(ctx: Context, store: CrlStore) -> CrlState:
    """Return the state. A cutoff in the future is reset, because it would hide the revocations of unexpired certificates.

    Such a cutoff comes from a tidy that has run while the clock was ahead.
    """
    state = store.state()
    if state.cutoff > ctx.wall_ns // NANOSECONDS:
        state.start = state.cutoff = 0
    return state


def crl_extensions(issuer: Issuer, number: int, base: int) -> list[Extension]:
    """Return the extensions that every CRL has; `base` is the number of a delta CRL's full CRL, or negative."""
    listed = [issuer.key_identifier, extension(x509.CRLNumber(number))]
    return listed if base < 0 else [*listed, extension(x509.DeltaCRLIndicator(base), is_critical=True)]


def refresh(ctx: MountContext, authorities: Iterable[str], cutoff: int = 0) -> None:
    """Replace the CRLs of authorities after a change; the new ones omit entries that expired before `cutoff`."""
    builds = 0
    for authority in dict.fromkeys(authorities):
        store = CrlStore(ctx.storage, authority)
        state = _state_of(ctx, store)
        state.revision += 1
        state.cutoff = max(state.cutoff, cutoff)
        store.save(state)
        if _signer(ctx, authority) is None:
            store.withdraw()
        elif builds < STEP_BUILDS_MAX:
            builds += 1
            update(ctx, authority)
        else:
            schedule(ctx, authority)


def update(ctx: MountContext, authority: str) -> bool:
    """Build a CRL that is due, and plan the next; return False if a due one is left to the task."""
    build = _due_build(ctx, authority)
    is_current = build is None or build.try_in_step(ctx)
    schedule(ctx, authority)
    return is_current


def update_at_once(ctx: MountContext, authority: str) -> None:
    """Like `update`, for a CRL of any size. Slow: only for an import, which runs in a thread."""
    if build := _due_build(ctx, authority):
        build.try_at_once(ctx)
    schedule(ctx, authority)


async def run_task(ctx: MountContext, authority: str) -> Step:
    """Build a CRL that is due; the last step publishes it, and plans the next."""
    if issuer := _signer(ctx, authority):
        ctx.emit_on_failure("pki/crl-rotate-fail", f"issuer/{issuer.id}/crl", issuer_id=issuer.id)
    build = _due_build(ctx, authority)
    try:
        publish = None if build is None else await build.cooperatively(ctx)
    except InvalidRequest as error:
        # The mount lacks the grant to use its external key. With this type of error, the task would pause for up to ten
        # minutes before its next attempt.
        raise Unavailable(*error.messages) from error

    def conclude(step: MountContext) -> Response:
        if publish is not None:
            publish(step)
        schedule(step, authority)
        return Response()

    return conclude


async def rotate(ctx: MountContext, authority: str, kind: str) -> None:
    """Return when a new CRL of this kind is published that covers all revocations so far."""
    store = CrlStore(ctx.storage, authority)
    at_start = store.state()
    # A build is dropped if another build or a `refresh` has changed the state meanwhile. It is then repeated, unless that
    # other build has published such a CRL.
    while (issuer := _signer(ctx, authority)) is not None:
        publish = await _Build(ctx, issuer, kind).cooperatively(ctx)
        await ctx.atomically(publish)
        crl = store.published(kind)
        if crl is not None and crl.number > at_start.crl_number and crl.selection.end >= at_start.end:
            return


def external_ref(ctx: Context, authority: str) -> str:
    """Return the reference of the key that signs an authority's CRLs; empty unless it is external."""
    return catalog_of(ctx.storage).external_ref(_signer(ctx, authority))


def is_overdue(ctx: Context, authority: str) -> bool:
    """Tell whether a CRL is due, and not yet published."""
    times = _due_times(ctx, authority).values()
    return _signer(ctx, authority) is not None and any(due * NANOSECONDS <= ctx.wall_ns for due in times)


async def await_entry(ctx: Context, authority: str, position: int) -> bool:
    """Wait a short time for the task; return whether it has published this entry."""
    for _ in range(int(HOLDER_WAIT_SECONDS_MAX / _POLL_SECONDS)):
        if is_published(ctx, authority, position):
            return True
        await asyncio.sleep(_POLL_SECONDS)
    return False


def is_published(ctx: Context, authority: str, position: int) -> bool:
    """Tell whether a full or delta CRL covers this entry."""
    latest = CrlStore(ctx.storage, authority).published(DELTA)  # Each build publishes one.
    return latest is not None and latest.selection.end > position


def _signer(ctx: Context, authority: str) -> Issuer | None:
    """Return the issuer that signs an authority's CRLs; None if none of its issuers can."""
    return catalog_of(ctx.storage).representative(authority, CRL_SIGNING)


def _due_build(ctx: MountContext, authority: str) -> _Build | None:
    issuer = _signer(ctx, authority)
    for kind, due in _due_times(ctx, authority).items():
        if issuer is not None and due * NANOSECONDS <= ctx.wall_ns:
            return _Build(ctx, issuer, kind)
    return None


def _due_times(ctx: Context, authority: str) -> dict[str, int]:
    """Return the second at which each kind of CRL must be built next, the full one first."""
    settings = crl_settings_of(ctx.storage)
    store = CrlStore(ctx.storage, authority)
    state = store.state()
    full = store.published(FULL)
    delta = store.published(DELTA)
    if full is None or delta is None or full.revision != state.revision:
        return {FULL: _AT_ONCE}
    if delta.this_update > ctx.wall_ns // NANOSECONDS + FUTURE_SECONDS_MAX:
        return {FULL: _AT_ONCE}
    renewal = full.next_update - _grace_seconds(settings)
    latest = delta if settings.enable_delta else full
    lists_all_revocations = latest.selection.end >= state.end
    if settings.disable or lists_all_revocations:
        return {FULL: renewal}
    if not settings.auto_rebuild:
        return {FULL: _AT_ONCE}
    if not settings.enable_delta:
        return {FULL: min(renewal, full.this_update + BURST_SECONDS)}
    pause = min(parse_seconds(settings.delta_rebuild_interval), BURST_SECONDS)
    return {FULL: renewal, DELTA: delta.this_update + pause}


def _grace_seconds(settings: CrlSettings) -> int:
    """Return how long before its expiry a CRL is renewed.

    The settings ensure that the grace period is shorter than a CRL's lifetime only if they have `auto_rebuild`. Without it,
    the result is therefore at most half of that lifetime.
    """
    grace = parse_seconds(settings.auto_rebuild_grace_period)
    half = parse_seconds(settings.expiry) // 2
    if not grace:
        return half
    return grace if settings.auto_rebuild else min(grace, half)


def schedule(ctx: MountContext, authority: str) -> None:
    """Schedule the task, but never postpone it: a stream of revocations must not keep it from running."""
    if _signer(ctx, authority) is not None:
        times = _due_times(ctx, authority)
        due_ns = max(ctx.now_ns, ctx.from_wall(min(times.values()) * NANOSECONDS))
        planned_ns = ctx.planned(TASK_PREFIX + authority)
        if planned_ns is None or planned_ns > due_ns + NANOSECONDS:  # A plan that is up to a second late stays.
            ctx.schedule(TASK_PREFIX + authority, due_ns, target=external_ref(ctx, authority))

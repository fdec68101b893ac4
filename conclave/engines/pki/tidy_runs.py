"""A run of tidy: its options, its stored progress, and its phases.

*Tidy* removes expired certificates, revocations, issuers and ACME records, each kind in one *phase* (`PHASES`). A background
task does that in steps. Each step removes a few expired records and stores the progress with them. So every node reports the
same status, and the next leader continues an interrupted run.
"""

import asyncio
from collections.abc import Callable
from enum import Enum, StrEnum, auto
from itertools import islice, takewhile
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct, field

from conclave.engines.pki.acme import cleanup
from conclave.engines.pki.encoding.fields import String
from conclave.engines.pki.operations.issuers import remove_issuers
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import editable_catalog
from conclave.engines.pki.store.crl_store import FULL, CrlStore
from conclave.engines.pki.store.inventory import CERTIFICATES, PAUSE, REVOCATIONS, Place, Revocation
from conclave.sdk import MountContext, Response, Step, Storage, common, ignored, older_name_of
from conclave.sdk.fields.marks import DURATION_TEXT
from conclave.sdk.formats import NANOSECONDS, Seconds, parse_duration_ns

TASK: Final = "tidy"
STEP_RECORDS_MAX: Final = 48
"""Certificates that one step removes, in about 4 ms; a revocation costs three times as much."""
HOLDER_WAIT_NS_MAX: Final = 60 * NANOSECONDS
"""How long after its start a run still waits for the holder of an external key, another system, to sign a CRL.

After that, it leaves the revocations on such a CRL to the next run.
"""
TASK_NS_MAX: Final = 6 * NANOSECONDS
"""After this time the task schedules itself again, well within the time limit of tasks."""
_RUN: Final = "tidy/run"
_BEFORE_ALL_REVOCATIONS: Final = (0, "0")
"""The first value of `Run.skipped`."""
_DAY: Final = 86_400
type _Buffer = Annotated[Seconds, Meta(ge=1)]
type _Replicated = Annotated[bool, ignored("there is no performance replication")]


@common("tidy_cert_store", "tidy_revoked_certs", "safety_buffer")
class TidyOptions(Struct):
    tidy_cert_store: Annotated[bool, Meta(description="Remove expired certificates.")] = False
    tidy_revoked_certs: Annotated[bool, Meta(description="Remove expired revoked certificates, also from CRLs.")] = (
        False
    )
    tidy_revocation_list: Annotated[bool, older_name_of("tidy_revoked_certs")] = False
    tidy_expired_issuers: Annotated[bool, Meta(description="Remove expired issuers, except the default one.")] = False
    tidy_acme: Annotated[bool, Meta(description="Remove old ACME orders, accounts and external account bindings.")] = (
        False
    )
    acme_account_safety_buffer: Annotated[_Buffer, Meta(description="How long unused ACME accounts stay.")] = 30 * _DAY
    safety_buffer: Annotated[_Buffer, Meta(description="How long certificates stay after their expiry.")] = 3 * _DAY
    revoked_safety_buffer: Annotated[
        Seconds,
        Meta(description="How long revoked certificates stay after expiry; by default as long as `safety_buffer`."),
    ] = 0
    issuer_safety_buffer: Annotated[_Buffer, Meta(description="How long issuers stay after their expiry.")] = 365 * _DAY
    page_size: Annotated[
        int, Meta(description="The most certificates that tidy removes in one batch; values above 48 act as 48.", ge=5)
    ] = 1000
    pause_duration: Annotated[
        String, Meta(description="A pause between two batches of `page_size`."), DURATION_TEXT
    ] = "0s"
    tidy_revoked_cert_issuer_associations: Annotated[bool, ignored("revocations never lose their issuer")] = False
    tidy_invalid_certs: Annotated[bool, ignored("only well-formed certificates are stored")] = False
    tidy_move_legacy_ca_bundle: Annotated[bool, ignored("there is no legacy bundle")] = False
    tidy_revocation_queue: _Replicated = False
    tidy_cross_cluster_revoked_certs: _Replicated = False
    revocation_queue_safety_buffer: Annotated[
        Seconds | None,
        Meta(description="Has no effect: there is no performance replication. Reads show `48h` by default."),
        ignored("there is no performance replication"),
    ] = None
    tidy_cert_metadata: Annotated[bool, ignored("certificates have no metadata")] = False
    tidy_cmpv2_nonce_store: Annotated[bool, ignored("there is no CMPv2")] = False

    @property
    def has_targets(self) -> bool:
        """Whether any `tidy_…` option is set."""
        return any(getattr(self, name) for name in self.__struct_fields__ if name.startswith("tidy_"))


class State(StrEnum):
    """The state of a run, as `tidy-status` shows it."""

    RUNNING = "Running"
    FINISHED = "Finished"
    CANCELLED = "Cancelled"


class Run(Struct, array_like=True):
    """The current or last run. New fields go last, with defaults."""

    options: TidyOptions
    started_ns: int
    is_automatic: bool
    last_automatic_ns: int  # when an automatic run last finished
    state: State = State.RUNNING
    finished_ns: int = 0
    phase: int = 0  # an index of `PHASES`
    counts: dict[str, int] = {}  # by their names in `tidy-status`
    acme: cleanup.Progress = field(default_factory=cleanup.Progress)
    skipped: tuple[int, str] | None = None  # the expiry and hexadecimal serial number of the last revocation that stays

    def cutoff(self, buffer_seconds: int) -> int:
        """Return the second before which a record must have expired."""
        return self.started_ns // NANOSECONDS - buffer_seconds

    def count(self, name: str, number: int = 1) -> None:
        """Add to one of the counts."""
        self.counts[name] = self.counts.get(name, 0) + number

    def save(self, storage: Storage) -> None:
        """Store the progress."""
        storage.put(_RUN, self)


class Progress(Enum):
    """The result of one step of a phase."""

    MORE = auto()
    WAITING = auto()  # for a CRL
    DONE = auto()


class _StepResult(NamedTuple):
    """What the task does after one step of a run."""

    can_continue: bool  # False if the run is not running, or waits for a CRL
    now_ns: int
    pause_ns: int

    @property
    def next_ns(self) -> int:
        """When the next step is due."""
        return self.now_ns + self.pause_ns


def last_run(storage: Storage) -> Run | None:
    """Return the current or last run."""
    return storage.get(_RUN, Run)


def start(ctx: MountContext, options: TidyOptions, *, is_automatic: bool = False) -> bool:
    """Start a run; return False if one is in progress."""
    last = last_run(ctx.storage)
    if last is not None and last.state is State.RUNNING:
        return False
    last_automatic_ns = last.last_automatic_ns if last else 0
    run = Run(options, started_ns=ctx.wall_ns, is_automatic=is_automatic, last_automatic_ns=last_automatic_ns)
    run.save(ctx.storage)
    ctx.schedule(TASK, ctx.now_ns)
    return True


async def run_task(ctx: MountContext) -> Step:
    """Continue the run for a few seconds; the last step schedules the rest."""
    initial_run = last_run(ctx.storage)
    initial_started_ns = initial_run.started_ns if initial_run else 0
    latest = _StepResult(can_continue=True, now_ns=ctx.now_ns, pause_ns=0)
    # Outside of a step, `ctx.now_ns` stays at the time at which the task started.
    while latest.can_continue and latest.next_ns < ctx.now_ns + TASK_NS_MAX:
        await asyncio.sleep(latest.pause_ns / NANOSECONDS)
        latest = await ctx.atomically(_advance)

    def conclude(step: MountContext) -> Response:
        run = last_run(step.storage)
        if run is None or run.state is not State.RUNNING:
            return Response()
        # A client may have cancelled the run and started another since the last step. The new run has scheduled the task
        # itself, and the old run's pause must not postpone it. So the task is scheduled only for the run of the last step.
        # Either test below identifies that run: by a start before that step, or by the start that this task saw first.
        started_before_last_step = run.started_ns <= step.to_wall(latest.now_ns)
        is_initial_run = run.started_ns == initial_started_ns
        if started_before_last_step or is_initial_run:
            step.schedule(TASK, latest.next_ns)
        return Response()

    return conclude


def _advance(ctx: MountContext) -> _StepResult:
    """Do one step of the current phase, and store the progress."""
    run = last_run(ctx.storage)
    if run is None or run.state is not State.RUNNING:
        return _StepResult(can_continue=False, now_ns=ctx.now_ns, pause_ns=0)
    # The cutoffs count from the run's start. If the wall clock has jumped forward, or was ahead at the start, they could
    # remove records too early. `cautious_wall_ns` is the wall clock without such a jump.
    run.started_ns = min(run.started_ns, ctx.cautious_wall_ns)
    progress = PHASES[run.phase](ctx, run)
    if progress is Progress.DONE:
        run.phase += 1
    if run.phase == len(PHASES):
        run.state = State.FINISHED
        run.finished_ns = ctx.wall_ns
        if run.is_automatic:
            run.last_automatic_ns = ctx.wall_ns
    run.save(ctx.storage)
    pause_ns = parse_duration_ns(run.options.pause_duration) if progress is Progress.MORE else 0
    return _StepResult(can_continue=progress is not Progress.WAITING, now_ns=ctx.now_ns, pause_ns=pause_ns)


def _tidy_certificates(ctx: MountContext, run: Run) -> Progress:
    options = run.options
    if not options.tidy_cert_store:
        return Progress.DONE
    serials = CERTIFICATES.expired(
        ctx.storage, run.cutoff(options.safety_buffer), min(options.page_size, STEP_RECORDS_MAX)
    )
    for serial in serials:
        CERTIFICATES.remove(ctx.storage, serial)
    run.count("cert_store_deleted_count", len(serials))
    return Progress.MORE if serials else Progress.DONE


def _tidy_revocations(ctx: MountContext, run: Run) -> Progress:
    """Remove expired revocations, but only after their authority has published a CRL without them.

    A published CRL has no copy of its entries, so removing one would corrupt the CRL. This phase therefore first raises the
    authority's cutoff, then waits for a CRL with that cutoff, and only then removes the entries.

    An external key may be unable to sign that CRL. Once the run is older than `HOLDER_WAIT_NS_MAX`, such revocations stay
    for the next run. The phase then walks in the order of expiry, with `run.skipped` as its cursor, so that it does not
    meet them again.
    """
    options = run.options
    if not (options.tidy_revoked_certs or options.tidy_revocation_list):
        return Progress.DONE
    cutoff = run.cutoff(options.revoked_safety_buffer or options.safety_buffer)
    serials = _next_revocations(ctx.storage, run, cutoff)
    # An *authority* is the issuers with one subject and key, which share a CRL. It stores a cutoff of its own: its new CRLs
    # omit the certificates that expired earlier (`store/crl_store.py`). For each revocation, the first matching row applies:
    #
    #   the authority lacks this run's cutoff       set that cutoff, and request a new CRL
    #   the published CRL does not list it          remove it
    #   the run still waits for the new CRL         end this step; the task tries again
    #   it has to stay, and there is no cursor      start the walk again, in the order of expiry
    #   it has to stay, and there is a cursor       move the cursor past it
    for serial in serials:
        revocation = REVOCATIONS.get(ctx.storage, serial)
        assert revocation is not None, "a record and its index entry change together"
        store = CrlStore(ctx.storage, revocation.authority)
        # A cutoff in the future comes from a clock that was ahead; `refresh` replaces it.
        has_cutoff = cutoff <= store.state().cutoff <= ctx.wall_ns // NANOSECONDS
        if not has_cutoff:
            crl.refresh(ctx, [revocation.authority], cutoff)
            return Progress.MORE
        published = store.published(FULL)
        is_still_listed = published is not None and published.selection.cutoff <= revocation.expires_at
        if not is_still_listed:
            _remove_revoked(ctx.storage, serial, revocation)
            run.count("revoked_cert_deleted_count")
        elif not _gives_up_on_crl(ctx, run, revocation.authority):
            return Progress.WAITING
        elif run.skipped is None:
            run.skipped = _BEFORE_ALL_REVOCATIONS
            return Progress.MORE
        else:
            run.skipped = revocation.expires_at, f"{serial:x}"
    return Progress.MORE if serials else Progress.DONE


def _gives_up_on_crl(ctx: MountContext, run: Run, authority: str) -> bool:
    is_late = ctx.wall_ns - run.started_ns > HOLDER_WAIT_NS_MAX
    return is_late and bool(crl.external_ref(ctx, authority))


def _remove_revoked(storage: Storage, serial: int, revocation: Revocation) -> None:
    """Remove a revocation with its CRL entry and its certificate."""
    CrlStore(storage, revocation.authority).remove(revocation.position)
    REVOCATIONS.remove(storage, serial)
    stored = CERTIFICATES.get(storage, serial)
    if stored is not None and stored.authority == revocation.authority:
        CERTIFICATES.remove(storage, serial)


def _next_revocations(storage: Storage, run: Run, cutoff: int) -> list[int]:
    """Return the serial numbers for one step. Only a run that skips some needs them in order, which costs more."""
    limit = min(run.options.page_size, STEP_RECORDS_MAX // 3)
    if run.skipped is None:
        return REVOCATIONS.expired(storage, cutoff, limit)
    skipped_expiry, skipped_serial = run.skipped
    places = REVOCATIONS.by_expiry(storage, Place(skipped_expiry, int(skipped_serial, 16)))
    expired = takewhile(lambda place: place.expires_at < cutoff, places)
    serials = (place.serial for place in expired if place != PAUSE)  # `PAUSE` is a filler of the walk, not a record.
    return list(islice(serials, limit))


def _tidy_issuers(ctx: MountContext, run: Run) -> Progress:
    if not run.options.tidy_expired_issuers:
        return Progress.DONE
    catalog = editable_catalog(ctx.storage)
    cutoff = run.cutoff(run.options.issuer_safety_buffer)
    removable = [issuer for issuer in catalog.issuers.values() if issuer.id != catalog.default_issuer]
    expired = [issuer for issuer in removable if issuer.not_after < cutoff]
    if expired:
        remove_issuers(ctx, catalog, expired)
    return Progress.DONE


def _tidy_acme(ctx: MountContext, run: Run) -> Progress:
    options = run.options
    if not options.tidy_acme:
        return Progress.DONE
    is_done = cleanup.tidy(ctx, run.acme, options.safety_buffer, options.acme_account_safety_buffer)
    run.counts |= run.acme.counts()
    return Progress.DONE if is_done else Progress.MORE


PHASES: Final[tuple[Callable[[MountContext, Run], Progress], ...]] = (
    _tidy_certificates,
    _tidy_revocations,
    _tidy_issuers,
    _tidy_acme,
)
"""Runs store their position in this list, so new phases go last."""

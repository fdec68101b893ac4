"""The operations that start, cancel, schedule and report runs of tidy; `tidy_runs.py` does the work.

*Tidy* removes a mount's expired certificates, revocations, issuers and ACME records. A client starts a run at `tidy`. With
`config/auto-tidy`, the task `AUTOMATIC_TASK` starts one at intervals, by calling `start_automatically`.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, structs

from conclave.engines.pki.acme import cleanup
from conclave.engines.pki.encoding.fields import merged
from conclave.engines.pki.encoding.settings import duration_seconds
from conclave.engines.pki.tidy_runs import State, TidyOptions, last_run, start
from conclave.sdk import Context, Engine, InvalidRequest, MountContext, Response, common, hints, ignored, operation
from conclave.sdk.formats import NANOSECONDS, Seconds, rfc3339

AUTOMATIC_TASK: Final = "auto-tidy"
COUNTS: Final = (
    "cert_store_deleted_count",
    "revoked_cert_deleted_count",
    "missing_issuer_cert_count",
    "revocation_queue_deleted_count",
    "cross_revoked_cert_deleted_count",
    "cert_metadata_deleted_count",
    "cmpv2_nonce_deleted_count",
    *cleanup.Progress().counts(),
)
"""The counters in the response of `tidy-status`. They are null before the first run, and 0 unless a run has counted them."""
_IGNORED_SECONDS: Final = {
    "min_startup_backoff_duration": 300,
    "max_startup_backoff_duration": 900,
    "revocation_queue_safety_buffer": 48 * 3600,
}
"""Three durations that have no effect here, with Vault's defaults, which reads show. The fields themselves default to None,
so that a client is warned only if it sends a value."""
_NO_BACKOFF: Final = "the schedule is stored, so a start of the server causes no run"
OVERDUE_NS_MAX: Final = 3 * 86_400 * NANOSECONDS
"""An automatic run that is overdue by more than this is skipped. The server may have started with a clock that is ahead, and
tidy would then remove the revocations of certificates that have not expired. The limit equals the default `safety_buffer`,
the time for which a certificate stays after its expiry."""
_DUE: Final = "tidy/due"
"""The planned time of the next automatic run, in decimal digits. A running task cannot look up when it was due."""
_SETTINGS: Final = "config/auto-tidy"
_NULL_BY_DEFAULT: Final = (
    "error",
    "message",
    "time_started",
    "time_finished",
    "last_auto_tidy_finished",
    "current_cert_store_count",
    "current_revoked_cert_count",
)
"""Further fields that the response of `tidy-status` always has. They are null unless the last run has a value for them."""


@common("enabled", "interval_duration", "tidy_cert_store", "tidy_revoked_certs", "safety_buffer")
class AutoTidy(TidyOptions):
    """The fields of `config/auto-tidy`."""

    enabled: Annotated[bool, Meta(description="Run tidy regularly.")] = False
    interval_duration: Annotated[Seconds, Meta(description="The time between two runs.", ge=1)] = 12 * 3600
    maintain_stored_certificate_counts: Annotated[bool, ignored("stored certificates are not counted")] = False
    publish_stored_certificate_count_metrics: Annotated[bool, ignored("stored certificates are not counted")] = False
    min_startup_backoff_duration: Annotated[
        Seconds | None,
        Meta(description=f"Has no effect: {_NO_BACKOFF}. Reads show `5m` by default."),
        ignored(_NO_BACKOFF),
    ] = None
    max_startup_backoff_duration: Annotated[
        Seconds | None,
        Meta(description=f"Has no effect: {_NO_BACKOFF}. Reads show `15m` by default."),
        ignored(_NO_BACKOFF),
    ] = None


class TidyOperations(Engine):
    @operation("tidy", update=TidyOptions)
    @hints(destroys="The selected kinds of expired records are deleted.")
    def start_tidy(self, ctx: MountContext, body: TidyOptions) -> Response:
        """Start removing expired certificates, revocations or issuers."""
        duration_seconds(body.pause_duration, "pause_duration")  # It raises if the duration is invalid.
        if not start(ctx, body):
            return Response(warnings=["Tidy operation already in progress."])
        if not body.has_targets:
            return Response(status=202, warnings=["No targets to tidy; set tidy_cert_store or tidy_revoked_certs."])
        return Response(status=202, warnings=["Tidy operation successfully started. tidy-status shows its progress."])

    @operation("tidy-status", read=True)
    @hints(is_viewable=True)
    def read_tidy_status(self, ctx: Context) -> Response:
        """Return the options and the progress of the current or last run of tidy."""
        data: dict[str, Any] = dict.fromkeys([*_shown(TidyOptions()), *COUNTS, *_NULL_BY_DEFAULT])
        data |= {"state": "Inactive", "internal_backend_uuid": ctx.mount.uuid}
        run = last_run(ctx.storage)
        if run is not None:
            data |= _shown(run.options) | dict.fromkeys(COUNTS, 0) | run.counts | {"state": run.state.value}
            times = {
                "time_started": run.started_ns,
                "time_finished": run.finished_ns,
                "last_auto_tidy_finished": run.last_automatic_ns,
            }
            data |= {name: rfc3339(time_ns) for name, time_ns in times.items() if time_ns}
        return Response(data)

    @operation("tidy-cancel", update=True)
    @hints(title="Cancel the tidy", destroys="")
    def cancel_tidy(self, ctx: Context) -> Response:
        """Stop the current run of tidy."""
        run = last_run(ctx.storage)
        if run is None or run.state is not State.RUNNING:
            return Response(warnings=["Tidy operation cannot be cancelled as none is currently running."])
        run.state = State.CANCELLED
        run.finished_ns = ctx.wall_ns
        run.save(ctx.storage)
        return self.read_tidy_status(ctx)

    @operation("config/auto-tidy", read=True)
    def read_auto_tidy(self, ctx: Context) -> Response:
        """Return the settings of automatic tidy."""
        return Response(_shown(_settings(ctx)))

    @operation("config/auto-tidy", update=AutoTidy)
    def write_auto_tidy(self, ctx: MountContext, body: AutoTidy) -> Response:
        """Change the settings of automatic tidy."""
        current = _settings(ctx)
        changed = merged(ctx, current, body)
        # `tidy_revocation_list` is an older name of `tidy_revoked_certs`. Only the newer field keeps the value.
        changed.tidy_revoked_certs |= changed.tidy_revocation_list
        changed.tidy_revocation_list = False
        duration_seconds(changed.pause_duration, "pause_duration")  # It raises if the duration is invalid.
        _check_ignored_durations(changed)
        if changed.enabled and not changed.has_targets:
            raise InvalidRequest(
                "Auto-tidy enabled but no tidy operations were requested; set tidy_cert_store, for example"
            )
        ctx.storage.put(_SETTINGS, changed)
        if not changed.enabled:
            ctx.unschedule(AUTOMATIC_TASK)
        elif not current.enabled or changed.interval_duration != current.interval_duration:
            _schedule(ctx, changed)
        return Response(_shown(changed))


def start_automatically(ctx: MountContext) -> None:
    """Start a run unless one is in progress or this one is long overdue, and plan the next."""
    settings = _settings(ctx)
    if settings.enabled:
        due_ns = int(ctx.storage.get(_DUE) or ctx.now_ns)  # Without the record, as after `resume`, the run is on time.
        if ctx.now_ns - due_ns <= OVERDUE_NS_MAX:
            start(ctx, settings, is_automatic=True)
        _schedule(ctx, settings)


def resume(ctx: MountContext, settings: AutoTidy, last_run_ns: int) -> None:
    """Store the settings that an import has read from another server, and continue that server's schedule."""
    ctx.storage.put(_SETTINGS, settings)
    if settings.enabled:
        ctx.schedule(AUTOMATIC_TASK, last_run_ns + settings.interval_duration * NANOSECONDS)


def _check_ignored_durations(settings: AutoTidy) -> None:
    seconds = {name: value for name, value in _shown(settings).items() if name in _IGNORED_SECONDS}
    for name, value in seconds.items():
        if value < 1:
            raise InvalidRequest(f"{name} must be at least 1 second")
    if seconds["max_startup_backoff_duration"] < seconds["min_startup_backoff_duration"]:
        raise InvalidRequest("max_startup_backoff_duration must be greater or equal to min_startup_backoff_duration")


def _schedule(ctx: MountContext, settings: AutoTidy) -> None:
    due_ns = ctx.now_ns + settings.interval_duration * NANOSECONDS
    ctx.storage.put(_DUE, b"%d" % due_ns)
    ctx.schedule(AUTOMATIC_TASK, due_ns)


def _settings(ctx: Context) -> AutoTidy:
    return ctx.storage.get(_SETTINGS, AutoTidy) or AutoTidy()


def _shown(options: TidyOptions) -> dict[str, Any]:
    # Return the options as responses have them: with their defaults filled in, and without the older name of a field.
    data: dict[str, Any] = {
        name: _IGNORED_SECONDS.get(name) if value is None else value for name, value in structs.asdict(options).items()
    }
    data["tidy_revoked_certs"] |= data.pop("tidy_revocation_list")
    return data | {"revoked_safety_buffer": options.revoked_safety_buffer or options.safety_buffer}

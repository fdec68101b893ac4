"""sys/storage/raft/snapshot-auto: the settings and the status of archives. `system/backup/archiving/` writes them.

An *archive* is a continuous backup in a *place*: a directory or a bucket. It consists of *bases*, which are full snapshots,
and of *segments* with the writes between them. Only one cluster may write to it. Another cluster can *take it over*, with a
segment that is called a *claim*. DR secondaries follow their primary through one archive, which `role.archive` names, and
*pairings* are the primary's records of these secondaries.

Source: Vault's API page "sys/storage/raft/snapshot-auto". `sync_interval` and `take_over` are additions.

A write has two parts. `prepare` tries the bucket or directory, which takes time. Then one step stores the settings, unless
another request has changed them meanwhile.

A *stop* is the state of a cluster that has gone back in time, so that its archive has writes that it lacks
(`core/state/loss.py`). During a stop, `require_no_stop` rejects most changes of the settings.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct, msgpack, structs

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.vault import Vault
from conclave.core.standing import EMPTIED
from conclave.core.state.loss import read_loss, require_no_stop, store_loss
from conclave.core.state.role import read_role
from conclave.formats.duration_fields import Seconds
from conclave.formats.durations import NANOSECONDS, parse_duration_ns
from conclave.formats.text import clean_value
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, Unavailable
from conclave.sdk.fields.marks import NOT_SECRET, common, confidential, keeps_omitted, one_of, sent_as
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_keys
from conclave.storage.errors import StorageError
from conclave.system.backup.archive_settings import (
    NAME,
    NAME_RULE,
    RETAIN_MAX,
    ArchiveSettings,
    read_archives,
    read_pairings,
    store_archives,
)
from conclave.system.backup.archiving.service import Archives
lazy from conclave.formats.retention import bases_for, default_retain, format_days, kept_seconds
lazy from conclave.providers.aws.s3.settings import S3Settings
lazy from conclave.system.backup.archiving.archiver import revoke_all_but
lazy from conclave.system.backup.archiving.locations import checked, open_archive
lazy from conclave.system.backup.archiving.ownership import revoked_pairings
lazy from conclave.system.backup.archiving.status import Status
lazy from conclave.system.backup.archiving.trial import Trial

ARCHIVES_MAX: Final = 8
SETTINGS_BYTES_MAX: Final = 16 << 10
"""Of one archive; enough for a session token."""
INTERVAL_SECONDS_MAX: Final = 366 * 86_400
SYNC_SECONDS_MIN: Final = 0.01
IN_USE: Final = (
    "replication uses this archive, so it cannot be deleted or moved, and needs a sync_interval; "
    "disable replication first"
)
FOLLOWED: Final = "this cluster is a DR secondary; it writes to this archive only after a promotion"
BEGINS_AGAIN: Final = "the newest backups of this archive are missing there, so it begins again without them"
_UNSUPPORTED_TYPES: Final = {
    "azure-blob": '"local" with a shared directory, or "aws-s3" with another provider',
    "google-gcs": '"aws-s3" with an HMAC key, aws_s3_endpoint=storage.googleapis.com and aws_s3_region=auto',
}
"""Vault's other storage types, and what replaces each."""
_SECRETS: Final = ("aws_secret_access_key", "aws_session_token")


@common("storage_type", "path_prefix", "interval", "retain", "aws_s3_bucket", "aws_s3_region")
@keeps_omitted
class ArchiveWrite(Struct):
    """The changed settings. A request with both `storage_type` and `aws_s3_bucket` replaces all `aws_` settings."""

    storage_type: Annotated[
        str | None, Meta(description="Required for a new archive. `local` or `aws-s3`."), one_of("local", "aws-s3")
    ] = None
    path_prefix: Annotated[
        str | None,
        Meta(description="The prefix in the bucket. For `local`, the required directory, within `allowed_paths`."),
    ] = None
    file_prefix: Annotated[
        str | None, Meta(description="The start of each file's name; `vault-snapshot` by default.")
    ] = None
    interval: Annotated[
        Seconds | None,
        Meta(
            description="Required for a new archive. The time between two base snapshots, which are full copies of the "
            "state."
        ),
    ] = None
    retain: Annotated[
        int | None,
        Meta(
            description="How many base snapshots are kept, with the writes that followed them. A new archive "
            "keeps seven days unless this is set."
        ),
    ] = None
    keep_existing: Annotated[bool, Meta(description="Raise `retain` to the number of existing base snapshots.")] = False
    sync_interval: Annotated[
        str | None,
        Meta(description="How often new writes are archived; `1s` by default. 0 stores only base snapshots."),
        sent_as("duration"),
    ] = None
    take_over: Annotated[
        bool, Meta(description="Write to an archive that belongs to another cluster; that cluster stops writing to it.")
    ] = False
    force: Annotated[bool, Meta(description="Let `take_over` demote a working DR primary.")] = False
    append_only: Annotated[
        bool | None, Meta(description="Never delete or overwrite an object; the bucket's lifecycle does the retention.")
    ] = None
    local_max_space: Annotated[
        int | None,
        Meta(
            description="The directory's maximum size in bytes; leave room for one base snapshot more than `retain`. "
            "0: no limit."
        ),
    ] = None
    aws_s3_bucket: Annotated[
        str | None,
        Meta(
            description="Required for `aws-s3`. The bucket. A write with both this field and `storage_type` resets "
            "omitted `aws_` settings."
        ),
    ] = None
    aws_s3_region: Annotated[
        str | None, Meta(description="The bucket's region; the node's `AWS_REGION`, or else `us-east-1`, by default.")
    ] = None
    aws_access_key_id: Annotated[
        str | None, Meta(description="The access key's id; the node's environment or role by default."), NOT_SECRET
    ] = None
    aws_secret_access_key: Annotated[
        str | None, Meta(description="The access key's secret."), confidential(set_if="aws_access_key_id")
    ] = None
    aws_session_token: Annotated[
        str | None, Meta(description="The session token of a temporary access key."), confidential()
    ] = None
    aws_s3_endpoint: Annotated[str | None, Meta(description="The address of a server other than AWS.")] = None
    aws_s3_disable_tls: Annotated[bool | None, Meta(description="Use HTTP for `aws_s3_endpoint`.")] = None
    aws_s3_force_path_style: Annotated[bool | None, Meta(description="Name the bucket in the path, not the host.")] = (
        None
    )
    aws_s3_server_side_encryption: Annotated[bool | None, Meta(description="Let S3 also encrypt, with AES256.")] = None
    aws_s3_enable_kms: Annotated[bool | None, Meta(description="Let S3 also encrypt, with KMS.")] = None
    aws_s3_kms_key: Annotated[str | None, Meta(description="The id of the key in KMS."), NOT_SECRET] = None


class _Change(Struct, frozen=True, kw_only=True):
    """A checked change of one archive, which is not stored yet.

    Attributes:
        before: the settings that the checks have seen; None for a new archive.
        only_renews_access: whether only the bucket's settings change, in the same place; a stop allows that.
        warnings: from the members' trial of the place.
        revoked: the secondaries that the archive no longer lists.
    """

    name: str
    before: ArchiveSettings | None
    settings: ArchiveSettings
    takes_over: bool
    only_renews_access: bool
    warnings: list[str]
    revoked: set[str]


@dataclass
class ArchiveOperations:
    """The part of `sys/` about archives."""

    vault: Vault
    archives: Archives
    # The web interface does not offer the paths that start like this among its generated pages (`Engine.unlisted`).
    unlisted = ("storage/raft/snapshot",)

    @operation(
        "storage/raft/snapshot-auto/config", list=Page, sudo=True, works=Works.ON_SECONDARY | Works.REJECTING_HEADER
    )
    @hints(title="Archives")
    def list_archives(self, ctx: RequestContext, body: Page) -> Response:
        """List the names of all archives."""
        return list_keys(sorted(read_archives(ctx.view)), body)

    @operation(
        "storage/raft/snapshot-auto/config/{name}",
        read=True,
        sudo=True,
        works=Works.ON_SECONDARY | Works.REJECTING_HEADER,
    )
    def read_archive(self, ctx: RequestContext, name: str) -> Response:
        """Show the settings of an archive, without its secrets."""
        settings = _existing(ctx, name)
        sync_seconds = settings.sync_interval_seconds
        shown = {
            "append_only": settings.is_append_only,
            "file_prefix": settings.file_prefix,
            "interval": settings.interval_seconds,
            "path_prefix": settings.path_prefix,
            "retain": settings.retain,
            "storage_type": settings.storage_type,
            "sync_interval": int(sync_seconds) if sync_seconds.is_integer() else sync_seconds,
        }
        if settings.storage_type == "local":
            return Response(shown | {"local_max_space": settings.local_max_space})
        return Response({key: value for key, value in settings.aws.items() if key not in _SECRETS} | shown)

    @operation(
        "storage/raft/snapshot-auto/config/{name}",
        update=ArchiveWrite,
        calls_outside=True,
        sudo=True,
        works=Works.ON_SECONDARY | Works.REJECTING_HEADER,
    )
    async def write_archive(self, ctx: RequestContext, name: str, body: ArchiveWrite) -> Response:
        """Create or change an archive: a continuous backup. Each member first tests its access to the directory or bucket."""
        vault = self.vault
        store = await self.prepare(ctx, name, body)
        response = await ctx.conclude(lambda step: store(core_context(step)))
        # A primary whose segments have vanished from its archive suspects that a secondary was promoted (`EMPTIED`, in
        # `core/standing.py`). With a take-over, the operator declares that none was.
        if body.take_over and name == vault.role.archive and vault.role_gate.doubt == EMPTIED:
            # This counts as a read of the archive that has found no claim.
            vault.role_gate.confirm(vault.role_gate.standing.check_count)
        if self.archives.archiver is not None:
            # This waits briefly for the archive's new writer, so that a small state is archived when the client continues.
            await self.archives.archiver.status(name)
        return response

    async def prepare(self, ctx: RequestContext, name: str, body: ArchiveWrite) -> Callable[[RequestContext], Response]:
        """Check a change, and return the step that stores it."""
        if not NAME.fullmatch(name):
            raise InvalidRequest(f"an archive's name {NAME_RULE}")
        before = self._current(ctx, name)
        if body.take_over and self.vault.role.is_secondary:
            raise InvalidRequest("a DR secondary takes no archive over; use sys/replication/dr/secondary/promote")
        pairings = read_pairings(ctx.view) if name == self.vault.role.archive else {}
        requested = _requested(ctx, before, body)
        # A take-over can end a stop. So the request must also be permitted after the lost writes, which may revoke its token.
        if body.take_over:
            await self.archives.require_lasting_rights(ctx, name)

        # In the trial, each member tests its access to the place.
        trial = Trial(self.vault)
        revoked = set[str]()
        try:
            settings = await self._checked(requested, body, trial)
            # A cluster *is behind* while the archive has writes that its state lacks. Those may have revoked secondaries.
            # So when this change ends that condition, the secondaries that the archive no longer lists are revoked.
            has_caught_up = before is not None and before.is_behind and not settings.is_behind
            if pairings and has_caught_up:
                revoked = await revoked_pairings(await open_archive(settings, self.archives.allowed_paths), pairings)
        except StorageError as error:
            raise InvalidRequest(str(error)) from error
        _explain_adjustments(ctx, body, before, requested, settings)

        is_same_place = before is not None and settings.location == before.location
        change = _Change(
            name=name,
            before=before,
            # A writer starts with the fault of lost objects if `reports_loss` is set. A write of the settings clears it.
            settings=structs.replace(settings, reports_loss=False),
            takes_over=body.take_over,
            only_renews_access=is_same_place and _only_renews_access(before, requested),
            warnings=trial.warnings,
            revoked=revoked,
        )
        return partial(self._store, change)

    def _current(self, ctx: RequestContext, name: str) -> ArchiveSettings | None:
        """Return the stored settings, with `is_behind` if the writer has found that out, but not stored it yet."""
        settings = read_archives(ctx.view).get(name)
        archiver = self.archives.archiver
        if settings and archiver and archiver.is_behind(name):
            return structs.replace(settings, is_behind=True)
        return settings

    async def _checked(self, requested: ArchiveSettings, body: ArchiveWrite, trial: Trial) -> ArchiveSettings:
        """Try the archive's place, and return the settings that fit its contents."""
        return await checked(
            requested,
            self.archives.allowed_paths,
            vault=self.vault,
            takes_over=body.take_over,
            is_forced=body.force,
            keeps_bases=_keeps_bases(body, requested),
            is_retain_implied=body.retain is None,
            # A place that lacks the newest backups may count as a new one, which gives those backups up. A take-over
            # does that only if it also names the path.
            may_begin_again=not body.take_over or body.path_prefix is not None,
            try_place=trial.run,
        )

    def _store(self, change: _Change, ctx: RequestContext) -> Response:
        """Store a checked change, in one atomic step."""
        others = read_archives(ctx.view)
        stored = others.pop(change.name, None)
        _require_unchanged(stored, change.before)
        _check_invariants(ctx, change, others)
        _warn_of_effects(ctx, change)
        store_archives(ctx.view, others | {change.name: change.settings})
        if change.takes_over:
            # The writes in this archive that the cluster lacks are given up.
            store_loss(ctx.view, read_loss(ctx.view).without(change.name))
        # This check comes last, because the take-over may just have ended the stop. Its error undoes the writes above.
        if not change.only_renews_access:
            require_no_stop(ctx.view)
        if change.revoked:
            kept = {key: it for key, it in read_pairings(ctx.view).items() if key not in change.revoked}
            revoke_all_but(self.vault, ctx, kept)
            ctx.warn(f"the archive lacks these secondaries, so they are revoked: {', '.join(sorted(change.revoked))}")
        return Response()

    @operation(
        "storage/raft/snapshot-auto/config/{name}",
        delete=True,
        sudo=True,
        works=Works.ON_SECONDARY | Works.REJECTING_HEADER,
    )
    def delete_archive(self, ctx: RequestContext, name: str) -> Response:
        """Stop writing to an archive. Its objects stay."""
        if name == read_role(ctx.view).archive:
            raise InvalidRequest(IN_USE)
        require_no_stop(ctx.view)
        archives = read_archives(ctx.view)
        if archives.pop(name, None):
            store_archives(ctx.view, archives)
        return Response()

    # This read stores nothing. `writes=True` makes it run on the leader, where the archive's writer is.
    @operation(
        "storage/raft/snapshot-auto/status/{name}",
        read=True,
        writes=True,
        sudo=True,
        works=Works.ON_SECONDARY | Works.REJECTING_HEADER,
    )
    async def read_archive_status(self, ctx: RequestContext, name: str) -> Response:
        """Show whether an archive is `running`, `paused` or `failing`, and which times it can restore."""
        settings = _existing(ctx, name)
        role = read_role(ctx.view)
        if name == role.archive and role.is_secondary and not role.is_demoting:
            return Response(Status(settings, pause=FOLLOWED).document(self.vault.store.monotonic_seconds()))
        status = await self.archives.archiver.status(name) if self.archives.archiver else None
        if status is None:
            raise Unavailable(NO_LEADER)
        status.is_requested = True  # A client is watching, so the writer speeds up its listings of the archive.
        return Response(status.document(self.vault.store.monotonic_seconds()))


def _requested(ctx: RequestContext, before: ArchiveSettings | None, body: ArchiveWrite) -> ArchiveSettings:
    """Return the settings that a request asks for. During a stop, it may only take an archive over, or renew the access."""
    requested = _changed(before or ArchiveSettings(), body)
    if before is None:
        require_no_stop(ctx.view)
        return requested
    if not body.take_over and not _only_renews_access(before, requested):
        require_no_stop(ctx.view)
    if _kept_seconds(requested) < _kept_seconds(before):
        # The client shortens the retention on purpose, so that of the archive's previous owner must not raise it again.
        return structs.replace(requested, inherits_retention=False)
    return requested


def _only_renews_access(before: ArchiveSettings | None, changed: ArchiveSettings) -> bool:
    """Tell whether only the `aws_` settings change.

    A stop allows that: a cluster that has started on old disks may have outdated credentials for the bucket.
    """
    return before is not None and structs.replace(changed, aws=before.aws, revision=before.revision) == before


def _explain_adjustments(
    ctx: RequestContext,
    body: ArchiveWrite,
    before: ArchiveSettings | None,
    requested: ArchiveSettings,
    settings: ArchiveSettings,
) -> None:
    """Tell the client where the checked settings differ from its request."""
    # `mark` names a segment that the archive must have, and `may_be_empty` means that it has none. The checks change these
    # if the place lacks the newest backups.
    has_given_up_backups = settings.mark != requested.mark or (settings.may_be_empty and not requested.may_be_empty)
    if has_given_up_backups and settings.location == requested.location:
        ctx.warn(BEGINS_AGAIN)
    is_raised = (settings.interval_seconds, settings.retain) != (requested.interval_seconds, requested.retain)
    has_new_interval = before is not None and settings.interval_seconds != before.interval_seconds
    if is_raised and (body.keep_existing or body.take_over):
        ctx.warn(_raised_retention(settings, takes_over=body.take_over))
    elif has_new_interval and body.retain is None:
        ctx.advise(f"retain is {_retention(settings)}; set retain to change that")


def _keeps_bases(body: ArchiveWrite, settings: ArchiveSettings) -> bool:
    """Tell whether to raise `retain` to the number of existing bases, and in a take-over to the last owner's retention.

    A request without `retain` must not delete backups, and the previous owner of an archive may have kept more. A new place
    may have more, too. `checked` handles that case, because only the opened place shows whether it is new.
    """
    may_be_too_low = body.take_over and not settings.is_append_only
    return body.keep_existing or (body.retain is None and may_be_too_low)


def _kept_seconds(settings: ArchiveSettings) -> int:
    return kept_seconds(settings.interval_seconds, settings.retain)


def _retention(settings: ArchiveSettings) -> str:
    span = format_days(_kept_seconds(settings))
    interval = format_days(settings.interval_seconds)
    return f"{settings.retain}, which keeps {span} at an interval of {interval}"


def _raised_retention(settings: ArchiveSettings, *, takes_over: bool) -> str:
    if not takes_over:
        return f"this place already has {settings.retain} base snapshots, so that many are kept; lower retain for fewer"
    raised = f"the previous owner kept more backups, so retain is now {_retention(settings)}"
    if settings.retain == RETAIN_MAX:
        return f"{raised}; that is the limit, so set append_only if it kept them all"
    return f"{raised}; lower retain for fewer"


def _existing(ctx: RequestContext, name: str) -> ArchiveSettings:
    settings = read_archives(ctx.view).get(name)
    if settings is None:
        raise NotFound
    return settings


def _changed(before: ArchiveSettings, body: ArchiveWrite) -> ArchiveSettings:
    """Return the settings with the fields of a request, or raise `InvalidRequest`."""
    storage_type = body.storage_type or before.storage_type
    sent = {
        "storage_type": body.storage_type,
        "path_prefix": body.path_prefix,
        "file_prefix": body.file_prefix or None,
        "interval_seconds": body.interval,
        "sync_interval_seconds": _sync_seconds(body.sync_interval) if body.sync_interval else None,
        "retain": body.retain,
        "is_append_only": body.append_only,
        "local_max_space": body.local_max_space,
        "aws": _changed_aws(before, body) if storage_type == "aws-s3" else {},
        "revision": before.revision + 1,
    }
    settings = structs.replace(before, **{name: value for name, value in sent.items() if value is not None})
    _validate(settings)
    if body.retain is None:
        settings = structs.replace(settings, retain=_implied_retain(before, settings))
    # `url` names the place that was last checked, and `checked` sets it again. `location` consists of the endpoint, `url` and
    # `file_prefix`, so a new bucket or `path_prefix` does not show here. `checked` notices those by the place's URL.
    if settings.location != before.location:
        settings = structs.replace(settings, url="")
    return settings


def _implied_retain(before: ArchiveSettings, settings: ArchiveSettings) -> int:
    """Return `retain` for a request that omits it."""
    is_new_archive = not before.storage_type
    if is_new_archive:
        return default_retain(settings.interval_seconds)
    if settings.local_max_space:  # Further bases could exceed that limit.
        return before.retain
    # A shorter interval must not shorten the time that is kept.
    needed = bases_for(kept_seconds(before.interval_seconds, before.retain), settings.interval_seconds)
    return max(before.retain, min(needed, RETAIN_MAX))


def _sync_seconds(text: str) -> float:
    """Parse a duration, and keep fractions of a second: "500ms" must not become 0, which turns the segments off."""
    try:
        return float(text) if text[-1].isdigit() else parse_duration_ns(text) / NANOSECONDS
    except ValueError:
        raise InvalidRequest("sync_interval must be a duration, such as 1s") from None


def _changed_aws(before: ArchiveSettings, body: ArchiveWrite) -> dict[str, str | bool]:
    """Return the `aws_` settings after a request."""
    aws = structs.asdict(S3Settings(aws_s3_bucket=""))  # every setting, with its default
    sent = {}
    for name in aws:
        value = getattr(body, name)
        if value is not None:
            sent[name] = clean_value(value) if isinstance(value, str) else value
    # Terraform omits a setting that was removed, so a complete request replaces all settings.
    is_complete = body.storage_type and body.aws_s3_bucket
    if not is_complete:
        aws |= before.aws
    aws |= sent
    # A client that writes what it has read omits the secrets, so they stay as long as the access key does.
    is_same_key = aws["aws_access_key_id"] == before.aws.get("aws_access_key_id") and not body.aws_secret_access_key
    for name in _SECRETS:
        aws[name] = before.aws[name] if is_same_key else ""
    return aws | sent


def _validate(settings: ArchiveSettings) -> None:
    if remedy := _UNSUPPORTED_TYPES.get(settings.storage_type):
        raise InvalidRequest(f'storage_type "{settings.storage_type}" is not supported; use {remedy}')
    if settings.storage_type not in {"local", "aws-s3"}:
        raise InvalidRequest('storage_type must be "local" or "aws-s3"')
    if not 1 <= settings.interval_seconds <= INTERVAL_SECONDS_MAX:
        raise InvalidRequest("interval is required, from one second to one year")
    # 0 is valid, too, so `or 1` replaces it by a value within the range.
    if not SYNC_SECONDS_MIN <= (settings.sync_interval_seconds or 1) <= INTERVAL_SECONDS_MAX:
        raise InvalidRequest("sync_interval is from 10ms to one year, or 0 for base snapshots only")
    if not 1 <= settings.retain <= RETAIN_MAX:
        raise InvalidRequest(f"retain is from 1 to {RETAIN_MAX}")
    if not 0 <= settings.local_max_space < 1 << 63:
        raise InvalidRequest("local_max_space is a number of bytes, or 0 for no limit")
    if len(msgpack.encode(settings)) > SETTINGS_BYTES_MAX:
        raise InvalidRequest(f"the settings of an archive have at most {SETTINGS_BYTES_MAX} bytes")


def _require_unchanged(stored: ArchiveSettings | None, before: ArchiveSettings | None) -> None:
    """Reject a change whose checks have seen other settings than the stored ones."""
    if stored is None or before is None:
        is_unchanged = stored is None and before is None
    else:
        # The archive's writer stores some fields itself: `is_behind`, and *findings* such as `mark`. A change of those is no
        # conflict. This write overwrites them, and the writer stores them again if they still hold.
        stored = structs.replace(stored, is_behind=before.is_behind)
        is_unchanged = stored.without_findings() == before.without_findings()
    if not is_unchanged:
        raise Unavailable("another request has just changed this archive; try again")


def _check_invariants(ctx: RequestContext, change: _Change, others: Mapping[str, ArchiveSettings]) -> None:
    """Raise `InvalidRequest` unless these rules hold after a change.

    * The archive of replication stays in its place, and has segments.
    * A cluster has at most `ARCHIVES_MAX` archives.
    * Each archive has a place of its own.
    """
    before = change.before
    settings = change.settings
    is_moved = before is not None and (before.url, before.file_prefix) != (settings.url, settings.file_prefix)
    if change.name == read_role(ctx.view).archive and (is_moved or not settings.sync_interval_seconds):
        raise InvalidRequest(IN_USE)
    if len(others) >= ARCHIVES_MAX:
        raise InvalidRequest(f"a cluster has at most {ARCHIVES_MAX} archives")
    for name, other in others.items():
        if other.location == settings.location:
            raise InvalidRequest(f"the archive {name!r} already has this path_prefix and file_prefix")


def _warn_of_effects(ctx: RequestContext, change: _Change) -> None:
    before = change.before
    settings = change.settings
    has_new_access = before is not None and before.aws != settings.aws
    if has_new_access and change.name == read_role(ctx.view).archive and read_pairings(ctx.view):
        ctx.warn(
            "secondaries get these settings from the archive; keep the old credentials valid until they have caught up"
        )
    # Each claim raises the archive's generation (`archiving/claims.py`). Generation 1 is the first owner's, and no claim.
    is_claim = settings.generation > max(before.generation if before else 0, 1)
    if is_claim and not settings.is_append_only:  # The previous owner's `retain` may be higher.
        ctx.warn(f"after the next interval, retain={settings.retain} also deletes the previous owner's base snapshots")
    for warning in change.warnings:
        ctx.warn(warning)

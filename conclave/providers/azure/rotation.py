"""The change of the password of a mount's own application.

A mount logs in to Azure as an *application*, with a password (`client_secret`). An application can have several passwords at
once, each with a `key_id`. So `rotate-root` adds a new one, and removes the old one only when the new one works:

1. The request stores a `Rotation` with the name of the new password, and schedules a task. It then has Azure add the
   password, and stores that in the `Rotation`.
2. A minute later, the task logs in with the new password. Only if that succeeds does the mount use it: the *switch*.
3. The task removes the old password, which it finds by its first characters. The application's other passwords stay.

Each step is stored before the next, so a new leader continues. If the response with the password is lost, or an operator
writes other credentials in between, the task removes the new password instead.

Azure's replicas get a change late. So for `REPLICATION_NS` after a rotation began, a password that is missing or rejected
proves nothing, and the task raises in order to be retried.
"""

import logging
from collections.abc import Iterator
from contextlib import aclosing, contextmanager
from typing import Final, override

from msgspec import Struct, structs

from conclave.providers.azure.account import ACCOUNT_PATH, PASSWORD_SECONDS, ROTATIONS, Account, account_of, completed
from conclave.providers.azure.passwords import (
    ListedPassword,
    Registration,
    add_password,
    passwords_of,
    remove_named_password,
    remove_password,
)
from conclave.providers.azure.resource_ids import is_same
from conclave.providers.azure.session import REPLICATION_NS, Connection, NotReplicated, Session
from conclave.providers.azure.tokens import LoginRejected
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.locks import is_postponed, latest, latest_time_ns
from conclave.sdk.crypto import new_uuid
from conclave.sdk.engine import Context, MountContext, Response
from conclave.sdk.engine.reports import CheckedSchedule
from conclave.sdk.engine.storage import Storage
from conclave.sdk.engine.times import Times
from conclave.sdk.errors import InternalError, InvalidRequest
from conclave.sdk.fields.cron import parse_schedule
from conclave.sdk.formats import NANOSECONDS, clean_value
from conclave.sdk.root_credentials.credential import RootCredential
from conclave.sdk.root_credentials.schedule import RootSchedule
from conclave.sdk.rotation import await_backup

log = logging.getLogger(__name__)

DELAY_NS: Final = 60 * NANOSECONDS
"""The time that Azure gets to replicate a new password before its first use."""
_OLD_STAYS: Final = (
    "the mount's old password cannot be told from the application's others; remove it in Azure after the switch"
)


class Rotation(Struct, frozen=True, array_like=True):
    """An unfinished rotation. New fields come last, with defaults."""

    name: str  # of the new password
    began_ns: int
    account: Account  # with the old password
    expires_ns: int
    object_id: str = ""  # of the application; an imported rotation has none
    key_id: str = ""  # of the new password
    secret: str = ""  # the new password; empty until Azure's response is stored
    old_key_id: str = ""  # set at the switch

    @property
    def path(self) -> str:
        """Its path in storage."""
        return ROTATIONS + self.name

    def is_for(self, account: Account) -> bool:
        """Tell whether it can be completed: it has its new password, and the account still uses that or the old one."""
        is_unchanged = account.client_secret in {self.account.client_secret, self.secret}
        return bool(self.secret) and is_unchanged and _is_same_application(account, self.account)


class _RootSecret(RootCredential):
    """The lock, events and schedule that all rotations of a mount share. `RootCredential` documents these methods."""

    secret_fields = ("client_secret",)

    @override
    def login(self, ctx: Context, sent: Struct | None = None) -> tuple[str, str]:
        stored = ctx.storage.get(ACCOUNT_PATH, Account) or Account()
        account = stored if sent is None else overwritten(stored, sent)
        return clean_value(account.client_id).lower(), clean_value(account.client_secret)

    @override
    def moves(self, ctx: Context, sent: Struct) -> bool:
        stored = account_of(ctx)
        return completed(ctx, overwritten(stored, sent)).cloud != stored.cloud

    @override
    def fault_of(self, ctx: Context, record: RootSchedule) -> str:
        return _expiry_fault(ctx.storage, record, ctx)

    @override
    async def would_lock_out(self, ctx: MountContext, sent: Struct) -> bool:
        stored = account_of(ctx)
        written = completed(ctx, overwritten(stored, sent))
        return not await _logs_in(ctx, written) and await _logs_in(ctx, stored)

    @override
    def check(self, ctx: Context) -> None:
        account_of(ctx)  # This raises if the mount is not configured.
        _, client_secret = self.login(ctx)
        if not client_secret:
            raise InvalidRequest("rotate-root needs client_id and client_secret in the mount's config")

    @override
    async def replace_secret(self, ctx: MountContext) -> Response:
        azure = Session(ctx, account_of(ctx))
        # If this request fails from here on, it emits the event of a failed rotation.
        self.emit_on_failure(ctx)
        ctx.advise_if_tasks_wait("the old password stays valid")
        if running := await ctx.atomically(lambda step: _running(step, azure.account)):
            # If the mount already uses that rotation's password, only step 3 is left.
            if running.secret == azure.account.client_secret:
                ctx.warn("the last rotation has not removed its old password yet; no further password was added")
            else:
                ctx.advise("a rotation is already in progress; no further password was added")
            return Response()
        expires_ns = ctx.wall_ns + (azure.account.root_password_ttl or PASSWORD_SECONDS) * NANOSECONDS
        name = f"vault-{new_uuid(ctx.random)}"
        application = await _own_application(azure)
        if not _key_id_of(azure.account.client_secret, application.password_credentials):
            ctx.warn(_OLD_STAYS)
        rotation = Rotation(name, await latest_time_ns(ctx), azure.account, expires_ns, application.id)
        await ctx.atomically(lambda step: plan_rotation(step, rotation))
        try:
            password = await add_password(azure, application.id, name, expires_ns)
        except InvalidRequest, NotReplicated, NotSent:
            # Azure has added no password. After any other error it may have, so the rotation stays for the task to undo.
            await ctx.atomically(lambda step: _forget(step, rotation))
            raise
        added = structs.replace(rotation, key_id=password.key_id, secret=password.secret_text)
        return await ctx.atomically(lambda step: plan_rotation(step, added))


def _expiry_fault(storage: Storage, record: RootSchedule, times: Times) -> str:
    """Return why a password would expire before the schedule has replaced it; empty if none would."""
    account = storage.get(ACCOUNT_PATH, Account)
    if account and account.expires_ns and record.is_disabled:
        return "the rotated password will expire, and disable_automated_rotation is set; unset it, or rotate in time"
    if account is None or not record.is_active:
        return ""
    gap_seconds = record.timing.period_seconds or parse_schedule(record.timing.schedule).longest_gap_seconds()
    # A password must last for its own delay before its first use, for the gap, and for the delay of its successor.
    needed_seconds = gap_seconds + 2 * DELAY_NS // NANOSECONDS
    if (account.root_password_ttl or PASSWORD_SECONDS) <= needed_seconds:
        return (
            "a rotated password would expire before the next rotation; set a shorter rotation_period or "
            f"rotation_schedule, or a root_password_ttl of more than {needed_seconds} seconds"
        )
    if 0 < account.expires_ns <= times.to_wall(record.due_ns(times)) + DELAY_NS:
        return (
            "the current password expires before the next rotation; first set root_password_ttl, and call rotate-root"
        )
    return ""


CHECKED_SCHEDULE: Final = CheckedSchedule(_expiry_fault)
ROOT_SECRET: Final = _RootSecret(ROTATIONS, "azure/root-rotate", "config", subject="the mount's password")


def plan_rotation(step: MountContext, rotation: Rotation) -> Response:
    """Store a rotation, and schedule its task."""
    step.storage.put(rotation.path, rotation)
    # Only a cleanup still runs after its mount is disabled. A disabled mount may undo a rotation, but must not remove the
    # old password. So the task is a cleanup only while it has no secret, and can do nothing but undo.
    step.schedule(rotation.path, step.now_ns + DELAY_NS, is_cleanup=not rotation.secret)
    return Response()


async def run_root_task(ctx: MountContext, path: str) -> None:
    """Run the task of the schedule, or of a rotation. A rotation's task raises until it is complete or undone."""
    if path == ROOT_SECRET.schedule_task:
        await ROOT_SECRET.run_schedule(ctx)
        return
    async with ROOT_SECRET.lock(ctx):
        # A request may have held the lock meanwhile. It may have deleted the rotation, or moved this task to a later time.
        rotation = await latest(ctx, path, Rotation)
        if rotation is None or await is_postponed(ctx, path):
            return
        with retried_alone():
            if rotation.is_for(_current(ctx)):
                await _switch(ctx, rotation)
            else:
                await _undo(ctx, rotation)
        await ctx.atomically(lambda step: step.storage.delete(path))


@contextmanager
def retried_alone() -> Iterator[None]:
    """Let a job that waits for replication be retried with back-off, while the mount's other jobs go on.

    `NotReplicated` is an `Unavailable`, which the core takes for an outage that stops all work on the same target. Any other
    `RequestError` delays only its own job.
    """
    try:
        yield
    except NotReplicated as error:
        raise InternalError(*error.messages) from None


async def _switch(ctx: MountContext, rotation: Rotation) -> None:
    """Perform steps 2 and 3. A retry may find that the mount already uses the new password."""
    # The mount keeps one connection for each `resource`. With its own name, this login does not close the one of requests.
    azure = Session(ctx, structs.replace(_current(ctx), client_secret=rotation.secret), resource="rotation")
    try:
        object_id = rotation.object_id or (await _own_application(azure)).id
        listed = await passwords_of(azure, object_id)
    except LoginRejected:
        listed = []
    # Azure rejects the new password, or does not list it. That is retried at first, and undone after `REPLICATION_NS`.
    if rotation.key_id not in [each.key_id for each in listed]:
        is_recent = ctx.now_ns - rotation.began_ns < REPLICATION_NS
        # A password that the mount already uses is never undone.
        if is_recent or _current(ctx).client_secret == rotation.secret:
            raise NotReplicated("Azure does not know the mount's new password yet")
        log.warning("a rotation is undone, because Azure rejects the new password", extra={"mount": ctx.mount.path})
        await _undo(ctx, rotation)
        await ctx.atomically(lambda step: ROOT_SECRET.emit(step, has_failed=True))
        return
    others = [each for each in listed if each.key_id != rotation.key_id]
    old_key_id = rotation.old_key_id or _key_id_of(rotation.account.client_secret, others)
    await ctx.atomically(lambda step: _use(step, structs.replace(rotation, old_key_id=old_key_id)))
    if old_key_id:
        await await_backup(ctx)  # Otherwise, a restore from the archive could have only the removed password.
        await remove_password(azure, object_id, old_key_id)
    elif others:
        log.warning(_OLD_STAYS, extra={"mount": ctx.mount.path})


def _key_id_of(secret: str, listed: list[ListedPassword]) -> str:
    """Return the id of a password; empty if none or several may be it.

    Azure lists the first characters of each password as its hint. Old passwords have no hint.
    """
    candidates = [each.key_id for each in listed if each.hint and secret.startswith(each.hint)]
    if not candidates:
        candidates = [each.key_id for each in listed if not each.hint]
    return candidates[0] if len(candidates) == 1 else ""


def _use(step: MountContext, rotation: Rotation) -> None:
    # The switch. It also stores the rotation, so that a retry has its `old_key_id`. A retry emits no second event.
    stored = step.storage.get(ACCOUNT_PATH, Account)
    if stored is None or not rotation.is_for(_current(step)):
        raise InvalidRequest("the mount's credentials were changed during a rotation")
    account = structs.replace(stored, client_secret=rotation.secret, expires_ns=rotation.expires_ns)
    if stored.client_secret != rotation.secret:
        ROOT_SECRET.emit(step)
    step.storage.put(ACCOUNT_PATH, account)
    step.storage.put(rotation.path, rotation)


async def _undo(ctx: MountContext, rotation: Rotation) -> None:
    """Remove the new password. If the mount has moved to another application, log in with the rotation's old account."""
    current = _current(ctx)
    account = current if _is_same_application(current, rotation.account) else rotation.account
    azure = Session(ctx, account, resource="rotation")
    is_recent = ctx.now_ns - rotation.began_ns < REPLICATION_NS
    try:
        object_id = rotation.object_id or (await _own_application(azure)).id
        if rotation.key_id:
            is_removed = await remove_password(azure, object_id, rotation.key_id)
        else:
            is_removed = await remove_named_password(azure, object_id, rotation.name)
    except LoginRejected:
        # Give up only on the credentials of a former application, and only once replication cannot explain the rejection.
        if is_recent or account is current:
            raise
        log.warning("cannot remove an unused password from Azure", extra={"display_name": rotation.name})
        return
    if is_recent and not is_removed:
        raise NotReplicated("Azure may not have replicated the password of a failed rotation yet")


async def _logs_in(ctx: MountContext, account: Account) -> bool:
    async with aclosing(Connection(account)) as connection:
        try:
            await connection.tokens.get(ctx, account.cloud.graph)
        except LoginRejected:
            return False
    return True


async def _own_application(azure: Session) -> Registration:
    application = await azure.graph.read(f"/applications(appId='{azure.account.client_id}')", Registration)
    if application is None:
        raise InvalidRequest("no application found for client_id")
    return application


def _current(ctx: Context) -> Account:
    return account_of(ctx) if ctx.storage.exists(ACCOUNT_PATH) else Account()


def _is_same_application(one: Account, other: Account) -> bool:
    return is_same(one.client_id, other.client_id) and one.cloud.authority == other.cloud.authority


def _running(step: Context, account: Account) -> Rotation | None:
    for name in step.storage.list(ROTATIONS.rstrip("/")):
        rotation = step.storage.get(ROTATIONS + name, Rotation)
        if rotation is not None and rotation.is_for(account):
            return rotation
    return None


def _forget(step: MountContext, rotation: Rotation) -> None:
    step.storage.delete(rotation.path)
    step.unschedule(rotation.path)

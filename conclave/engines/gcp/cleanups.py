"""Removes service accounts and their *bindings*, the IAM roles on resources, from Google.

A process can die between a call to Google and the write that records it. So each removal is stored as a *cleanup*: a record
that says what to remove, and a scheduled task of the same name that does it.

    creation   a cleanup is committed first; the step that stores the roleset or static account cancels it
    removal    the step that deletes or replaces the record writes a cleanup

So all that the engine has made at Google is in a record or a cleanup, whichever process dies. A cleanup is repeated until
it succeeds. Google may execute a call late, or not show a new account yet, so the cleanup of something recent runs a second
time. A removal that Google has confirmed is never repeated, because somebody else may have granted the role since.
"""

from http import HTTPStatus
from typing import Final

from msgspec import Struct, structs

from conclave.engines.gcp.bindings import Bindings, without
from conclave.engines.gcp.policies import Change
from conclave.engines.gcp.records import wanted_roles
from conclave.providers.google.api import SETTLE_SECONDS, TARGET, Google, Rejected
from conclave.providers.google.credentials import account_name
from conclave.providers.google.keys import ABANDONED_SECONDS
from conclave.providers.google.mounts import access_of
from conclave.sdk import MountContext, RequestError, Response, Storage, Unavailable, names_in
from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.connectors.locks import latest, locked
from conclave.sdk.crypto import new_base62
from conclave.sdk.formats import NANOSECONDS

CLEANUP_TASK: Final = "cleanup/"
"""The start of a cleanup's task, and of the path of its record."""
SUBJECT: Final = "the service account"
"""Names the object of a lock in messages."""


class Cleanup(Struct, frozen=True, array_like=True):
    """What to remove. New fields go last, with defaults.

    Attributes:
        project: that of an account to delete; empty if the account stays.
        due_ns: the earliest time at which the cleanup runs.
        repeat_ns: from this time on, Google shows all changes. An earlier run that leaves work is repeated then.
        draft: the path of a record that is deleted with it. Only release 0.2.0 writes those.
        is_deleted: whether the account is deleted already.
    """

    email: str
    bindings: Bindings
    project: str = ""
    due_ns: int = 0
    repeat_ns: int = 0
    draft: str = ""
    is_deleted: bool = False

    @property
    def must_delete_account(self) -> bool:
        """Whether it has an account to delete, and has not done that yet."""
        return bool(self.project) and not self.is_deleted


def new_task(ctx: MountContext) -> str:
    """Return the name for a cleanup."""
    return CLEANUP_TASK + new_base62(ctx.random, 20)


def plan(step: MountContext, task: str, cleanup: Cleanup) -> Response:
    """Store and schedule a cleanup."""
    step.storage.put(task, cleanup)
    step.schedule(task, max(cleanup.due_ns, step.now_ns), target=TARGET, is_cleanup=True)
    return Response()


async def begin(ctx: MountContext, task: str, cleanup: Cleanup) -> None:
    """Plan the rollback of what this request is about to create, for the time after its deadline."""
    seconds = seconds_left() + ABANDONED_SECONDS
    await ctx.atomically(lambda step: _plan_rollback(step, task, cleanup, seconds))


async def roll_back(ctx: MountContext, task: str, cleanup: Cleanup) -> None:
    """Replace the planned rollback of a failed request by one of its actual changes, which is due at once."""
    await ctx.atomically(lambda step: _plan_rollback(step, task, cleanup, 0))


def _plan_rollback(step: MountContext, task: str, cleanup: Cleanup, seconds: float) -> None:
    due_ns = step.now_ns + int(seconds * NANOSECONDS)
    plan(step, task, structs.replace(cleanup, due_ns=due_ns, repeat_ns=due_ns + SETTLE_SECONDS * NANOSECONDS))


async def awaits_deletion(storage: Storage, account: str) -> bool:
    """Tell whether a cleanup has yet to delete the account with this resource name."""
    async for name in names_in(storage, CLEANUP_TASK):
        cleanup = storage.get(CLEANUP_TASK + name, Cleanup)
        if cleanup is not None and cleanup.must_delete_account and account.endswith(f"/{cleanup.email}"):
            return True
    return False


def cancel(step: MountContext, task: str) -> None:
    """Cancel a cleanup, in the step that stores what it would remove.

    Raises:
        Unavailable: the cleanup is due or done, so it may have removed something already.
    """
    cleanup = step.storage.get(task, Cleanup)
    if cleanup is None or step.now_ns >= cleanup.due_ns:
        raise Unavailable("the change has taken too long; try again")
    _drop(step, task, cleanup)


def _drop(step: MountContext, task: str, cleanup: Cleanup) -> Response:
    step.storage.delete(task)
    step.unschedule(task)
    if cleanup.draft and step.storage.get(cleanup.draft) == task.encode():
        step.storage.delete(cleanup.draft)
    return Response()


async def clean_up(ctx: MountContext, task: str) -> None:
    """Run a cleanup, and record its progress.

    Raises:
        RequestError: Google rejects a part of it, or cannot be reached.
    """
    # The first read only tells which account to lock. The record may change during the wait for that lock.
    if found := await latest(ctx, task, Cleanup):
        async with locked(ctx, [found.email], SUBJECT):
            if cleanup := await latest(ctx, task, Cleanup):
                await _run(ctx, task, cleanup)


async def _run(ctx: MountContext, task: str, cleanup: Cleanup) -> None:
    access = await ctx.atomically(access_of)
    wanted = await wanted_roles(ctx.storage, cleanup.email)  # The lock keeps other changes of this account out.
    google = Google(ctx, access)
    # From `repeat_ns` on, a role or an account that Google does not show is really absent. With the default of 0, that holds
    # for the first run. Even the last run is retried if it fails.
    is_last_run = ctx.now_ns >= cleanup.repeat_ns
    failures = []

    # First the roles. A cleanup with a `project` deletes the account, so all its roles go. Otherwise the account stays, and
    # keeps the roles that stored static accounts still want.
    change = Change(google, cleanup.email)
    bindings = without(cleanup.bindings, {} if cleanup.project else wanted)
    try:
        # Half of the time is reserved for deleting the account, so that one slow resource cannot prevent that.
        with within(seconds_left() / (2 if cleanup.must_delete_account else 1)):
            # The roles of a deleted account grant nothing. So the last run gives up on them if Google denies the change.
            await change.withdraw(bindings, accepts_denial=cleanup.is_deleted and is_last_run)
    except RequestError as error:
        failures.append(error)

    # Then the account, even if some roles are left. Before the last run, Google may still hide a new account.
    is_deleted = cleanup.is_deleted
    if cleanup.must_delete_account:
        try:
            was_found = await _delete_account(google, cleanup)
            is_deleted = was_found or is_last_run
        except RequestError as error:
            failures.append(error)

    # `confirmed` has only the roles that this run has found in a policy and removed. So a run without failures can leave
    # work, too: the roles and the account that Google has not shown. The run at `repeat_ns` looks for them again.
    rest = structs.replace(cleanup, bindings=without(bindings, change.confirmed), is_deleted=is_deleted)
    if failures:
        await ctx.atomically(lambda step: step.storage.put(task, rest))
        raise failures[-1]
    has_work_left = rest.must_delete_account or bool(rest.bindings)
    if is_last_run or not has_work_left:
        await ctx.atomically(lambda step: _drop(step, task, rest))
    else:
        await ctx.atomically(lambda step: plan(step, task, structs.replace(rest, due_ns=rest.repeat_ns)))


async def _delete_account(google: Google, cleanup: Cleanup) -> bool:
    """Return False if Google does not show the account."""
    name = account_name(cleanup.project, cleanup.email)
    try:
        return await google.delete("iam", f"v1/{name}")
    except Rejected as error:
        if error.status == HTTPStatus.FORBIDDEN and await google.lacks_account(name):
            return False
        raise

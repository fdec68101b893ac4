"""Cleanups: records that remove a service account and bindings from Google, each with a task.

    creation   a cleanup is committed first; the step that stores the roleset or static account cancels it
    removal    the step that deletes or replaces the record writes a cleanup

So all that the engine has made at Google is in a record or a cleanup, whichever process dies. A cleanup is repeated until
it succeeds. Google may execute a call late, or hide a new account, so the cleanup of something recent runs a second time.
"""

from typing import Final

from msgspec import Struct

from conclave.engines.gcp.bindings import Bindings, without
from conclave.engines.gcp.policies import withdraw
from conclave.engines.gcp.records import wanted_roles
from conclave.providers.google.api import TARGET, Google
from conclave.providers.google.credentials import account_name
from conclave.providers.google.mounts import access_of
from conclave.sdk import MountContext, RequestError, Response, Step, Unavailable
from conclave.sdk.connectors.locks import latest, locked
from conclave.sdk.crypto import new_base62

CLEANUP_TASK: Final = "cleanup/"
"""The start of a cleanup's task, and of the path of its record."""
SUBJECT: Final = "the service account"


class Cleanup(Struct, frozen=True, array_like=True):
    """What to remove. New fields go last, with defaults.

    Attributes:
        project: that of an account to delete; empty if the account stays.
        due_ns: it does not begin earlier.
        repeat_ns: if it runs before this time, it runs again then.
        draft: the path of a record that points to it; see `rolesets.py`.
    """

    email: str
    bindings: Bindings
    project: str = ""
    due_ns: int = 0
    repeat_ns: int = 0
    draft: str = ""


def new_task(ctx: MountContext) -> str:
    """Return the name for a cleanup."""
    return CLEANUP_TASK + new_base62(ctx.random, 20)


def plan(step: MountContext, task: str, cleanup: Cleanup) -> Response:
    """Store and schedule a cleanup."""
    step.storage.put(task, cleanup)
    step.schedule(task, max(cleanup.due_ns, step.now_ns), target=TARGET, is_cleanup=True)
    return Response()


def cancel(step: MountContext, task: str) -> None:
    """Cancel a cleanup, in the step that stores what it would remove.

    Raises:
        Unavailable: it may have begun.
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


async def clean_up(ctx: MountContext, task: str) -> Step:
    """Run a cleanup, and return the step that records the result.

    Raises:
        RequestError: Google rejects a part of it, or cannot be reached.
    """
    cleanup = await latest(ctx, task, Cleanup)
    if cleanup is None:
        return lambda _: Response()
    async with locked(ctx, [cleanup.email], SUBJECT):
        access, wanted = await ctx.atomically(lambda step: (access_of(step), wanted_roles(step.storage, cleanup.email)))
        google, failure = Google(ctx, access), None
        try:
            await withdraw(google, cleanup.email, without(cleanup.bindings, {} if cleanup.project else wanted))
        except RequestError as error:
            failure = error  # One resource must not keep the account alive.
        if cleanup.project:
            await google.delete("iam", f"v1/{account_name(cleanup.project, cleanup.email)}")
    if failure:
        raise failure

    def finish(step: MountContext) -> Response:
        _drop(step, task, cleanup)
        if ctx.now_ns < cleanup.repeat_ns:
            plan(step, task, Cleanup(cleanup.email, cleanup.bindings, cleanup.project, due_ns=cleanup.repeat_ns))
        return Response()

    return finish

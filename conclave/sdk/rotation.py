"""The rotation of a credential in an external system. No credential is lost, whichever call or node fails.

The external system and our storage cannot change in one atomic step. A call can time out and still take effect, and the
leader can fail between the call and the write. So an unfinished rotation is stored, and a task finishes whatever a request
has left undone.

`Timing` (`fields/timing.py`) says when a rotation is due. `Rotation` has the lock, the task and the events.
`PasswordRotation` adds the steps for a secret that we choose:

1. The next password is stored beside the current one, with a task that resumes the rotation, and is archived.
2. The external system sets it. If that is rejected or not sent, the next password is discarded.
3. The next password is tried with a login, and replaces the current one. If that login fails, there are two cases:
   * For the mount's own account (`is_root`), both passwords stay until the next one logs in.
   * The mount can always reset any other account, so the next password is served all the same, with a warning. Reads repeat
     the warning only if the password was denied, not if it could not be tried.

Step 2 is *unconfirmed* if the call fails with an unknown outcome, as after a timeout. Then either password may be valid, and
reads fail until one of these applies:

* The next password logs in, if need be after it was set again. A delayed first call then changes nothing.
* The next password cannot be set, no call can be under way any more, and the current password logs in. The current one stays.
* The next password is rejected, as by a password history, and neither password logs in from here. A third one is set.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from enum import IntEnum
from typing import ClassVar, Final

from msgspec import Struct

from conclave.sdk.connectors.deadlines import clock, seconds_left, within
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.locks import latest_time_ns, locked
from conclave.sdk.connectors.resources import Lasting
from conclave.sdk.connectors.retries import Backoff
from conclave.sdk.engine import Context, Later, MountContext, Response
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, Unavailable
from conclave.sdk.formats import NANOSECONDS

log = logging.getLogger(__name__)

RESUME_SECONDS: Final = 3
"""When the task of an unfinished rotation is due. It waits for the lock if the request is still running."""
SETTLE_SECONDS: Final = 10
"""How long after its failure an unconfirmed call is expected to take effect, at most."""
LATE_SECONDS: Final = 3600
"""How long a change that the system has accepted may take to reach its replicas."""
PROOF_SECONDS_MAX: Final = 10
"""How long one attempt tries the next password. Then the task continues."""
PROBE_PAUSE_SECONDS: Final = 1800
"""The pause after neither password has logged in, because more failed logins could lock the account."""
READ_SECONDS_MAX: Final = 2.0
"""How long a read waits for a rotation to finish."""
UNKNOWN: Final = "a change of the password is not confirmed yet, so the valid password is unknown; try again"
NO_EFFECT: Final = (
    "the change was accepted, but the new password does not log in; both passwords are kept, and the rotation is "
    "retried; if this lasts, check that it changes the account that logs in"
)
UNVERIFIED: Final = (
    "the password is not verified: either the account cannot log in from this server, or the rotation did not change "
    "it, as with wrong rotation_statements; to try again, write the role or library, and rotate the password"
)
UNCHECKED: Final = "the password is changed, but this server could not try it"
_POLL_SECONDS: Final = 0.02
CALL_SHARE: Final = 0.75
"""The share of the remaining time that one call may take. If it gets no response, the rest serves to find out its effect."""
_FAILURES: Final = (RequestError, OSError)


class Rotation:
    """The lock, task and events of one credential. Use it directly if the provider chooses the secret.

    Args:
        task: the name of the task that resumes it, and of the lock.
        event: the type of the event of a success; that of a failure ends in "-fail". Empty: no events.
        path: the API path in the events.
        metadata: of the events.
        target: the external system, as for `MountContext.schedule`.
        subject: the credential's name in messages.
    """

    def __init__(
        self,
        task: str,
        event: str,
        path: str,
        *,
        metadata: Mapping[str, str] | None = None,
        target: str = "",
        subject: str = "the password",
    ) -> None:
        self.task = task
        self.event = event
        self.path = path
        self.metadata = metadata or {}
        self.target = target
        self.subject = subject

    @asynccontextmanager
    async def lock(self, ctx: MountContext) -> AsyncIterator[None]:
        """Exclude other rotations, writes and deletions of the credential. Read its record only after that."""
        async with locked(ctx, [self.task], self.subject):
            yield

    def resume_later(self, step: MountContext, seconds: int = RESUME_SECONDS, *, is_cleanup: bool = False) -> None:
        """Schedule the task, in the step that stores an unfinished rotation."""
        step.schedule(self.task, step.now_ns + seconds * NANOSECONDS, target=self.target, is_cleanup=is_cleanup)

    def emit_on_failure(self, ctx: MountContext) -> None:
        """Have the event of a failure emitted if this request or task fails from now on."""
        if self.event:
            ctx.emit_on_failure(f"{self.event}-fail", self.path, **self.metadata)

    def emit(self, step: MountContext, *, has_failed: bool = False) -> None:
        """Emit the event, in the step that switches to the new credential or gives it up."""
        if self.event:
            step.emit(f"{self.event}-fail" if has_failed else self.event, self.path, **self.metadata)


async def await_backup(ctx: MountContext) -> None:
    """Wait briefly until a stored credential is archived, before the old one stops working.

    Otherwise, a restore after a disaster could have only the old one. A failing archive does not prevent the rotation.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds_left() * (1 - CALL_SHARE)):
            await ctx.flush_archives()


class Doubt(IntEnum):
    """Whether a password of the account was denied as wrong. Reads then warn, until a rotation finds otherwise."""

    NONE = 0
    UNTRIED = 1  # It was denied, but its role or library was written since. So the next rotation tries a login again.
    DENIED = 2  # Rotations try no login, because failed ones could lock an account. A write makes it `UNTRIED`.


class Passwords(Struct, frozen=True):
    """The stored passwords of an account. `current` is empty if it must not be tried. `next` is empty between rotations."""

    current: str = ""
    next: str = ""
    doubt: Doubt = Doubt.NONE

    def __repr__(self) -> str:
        return "Passwords()"


class _Unconfirmed(Struct):
    """The leader's notes on an account with an unconfirmed call. A new leader assumes that the call has just failed.

    Attributes:
        settles_ns: after this time, the call is no longer expected to take effect.
        next_probe_ns: the end of the pause after neither password has logged in.
        is_repeated: whether the password was sent again. A delayed call may then arrive even after the password logs in.
    """

    settles_ns: int
    next_probe_ns: int = 0
    is_repeated: bool = False


class _NoSettings(Struct, frozen=True):
    """The notes need no settings."""


class _Notes(dict[str, _Unconfirmed], Lasting):
    """The notes of a mount, by the name of the rotation's task.

    They are only in memory, as a resource of the mount. `Lasting` makes them survive a reload of the mount.
    """

    async def aclose(self) -> None:
        """Nothing is open."""


class _StillUnknown(Unavailable):
    """The system responds, but it is not known yet which password is valid."""


class PasswordRotation(Rotation, ABC):
    """The rotation of one account's password. An engine implements the abstract methods, over a record of its own.

    It calls `rotate` in the handler of a rotation, `run_task` in `Engine.run_task`, and `read` in a handler that returns the
    password. A handler that writes or deletes the record holds `lock`, and calls `schedule` in its step.
    """

    is_root: ClassVar[bool] = False
    """Whether the mount logs in with this account. It must then try both stored passwords."""

    # -- what an engine supplies --

    @abstractmethod
    def load(self, ctx: Context) -> Passwords:
        """Return the stored passwords; empty ones if the record is gone."""

    @abstractmethod
    def generate(self, step: MountContext) -> str:
        """Return a new password."""

    @abstractmethod
    def store_next(self, step: MountContext, password: str) -> None:
        """Store the next password. An empty one discards it: the account is unchanged."""

    @abstractmethod
    def commit(self, step: MountContext) -> None:
        """Store the next password as the current one, and an empty next one."""

    @abstractmethod
    async def set_password(self, ctx: MountContext, password: str) -> None:
        """Send the change once, within `seconds_left()`. After any error but these two, its outcome is unknown.

        Raises:
            InvalidRequest: the system has rejected it, and the password is unchanged.
            NotSent: it was not sent.
        """

    @abstractmethod
    async def logs_in(self, ctx: MountContext, password: str) -> bool:
        """Tell whether a new login proves that the account has this password.

        Raises:
            Unavailable: the system is unreachable.
        """

    async def accepts(self, ctx: MountContext, password: str) -> bool:
        """Tell whether a new login succeeds, even if the system would accept any password.

        It raises if the login says nothing about the password.
        """
        return await self.logs_in(ctx, password)

    def store_doubt(self, step: MountContext, doubt: Doubt) -> None:
        """Store the doubt about a committed password, for `load`."""

    async def prepare(self, ctx: MountContext) -> None:
        """Raise if a rotation cannot begin. Connect here, so that reads do not wait for an unreachable system."""

    async def before_commit(self, ctx: MountContext) -> None:
        """Update other records of the account while both passwords are stored. It runs again after a crash."""

    def due_ns(self, ctx: Context) -> int | None:
        """Return the time of the next regular rotation, if there is one."""
        del ctx
        return None

    # -- what an engine calls --

    async def rotate(self, ctx: MountContext) -> None:
        """Change the password, or finish an unfinished change.

        Raises:
            InvalidRequest, NotSent: the current password stays.
            Unavailable: if a next password is stored, the task continues.
        """
        async with self.lock(ctx):
            await self.rotate_locked(ctx)

    async def rotate_locked(self, ctx: MountContext) -> None:
        """Do the same as `rotate`, for a caller that holds the lock."""
        self.emit_on_failure(ctx)
        if self.load(ctx).next:  # An earlier rotation is unfinished.
            await self._resolve(ctx)
            return
        await self._await_earlier_calls(ctx)
        await self.prepare(ctx)
        password = await ctx.atomically(self._begin)
        try:
            await self._send(ctx, password)
        except InvalidRequest, NotSent:  # The password is unchanged.
            await self._replace_next(ctx, expected=password, password="")
            raise
        except _FAILURES:
            is_confirmed = False
        else:
            is_confirmed = True
        if is_confirmed:
            await self._prove(ctx, password)
        else:
            await self._resolve(ctx)

    async def run_task(self, ctx: MountContext) -> None:
        """Finish an unfinished rotation, or run one that is due; for `Engine.run_task`."""

        def has_work(step: MountContext) -> bool:
            due_ns = self.due_ns(step)
            if self.load(step).next or (due_ns is not None and due_ns <= step.now_ns):
                return True
            self.schedule(step)
            return False

        async with self.lock(ctx):
            if await ctx.atomically(has_work):
                try:
                    with within(seconds_left() * CALL_SHARE):  # A request that waits for the lock has time left.
                        await self.rotate_locked(ctx)
                except _StillUnknown as error:  # `Unavailable` would pause all jobs of the target.
                    raise InternalError(*error.messages) from None

    def schedule(self, step: MountContext) -> None:
        """Schedule or cancel the task, in a step that has written or deleted the record."""
        if self.load(step).next:
            self.resume_later(step)
        elif (due_ns := self.due_ns(step)) is not None:
            step.schedule(self.task, due_ns, target=self.target)
        else:
            step.unschedule(self.task)

    def read(self, ctx: Context, respond: Callable[[], Response]) -> Response | Later:
        """Call `respond` once the stored password is known to be valid; on any node. It must read the record itself.

        Raises:
            Unavailable: that takes longer than `READ_SECONDS_MAX`.
        """
        return self._read_later(ctx, respond) if self.load(ctx).next else respond()

    async def _read_later(self, ctx: Context, respond: Callable[[], Response]) -> Response:
        before = self.load(ctx)
        for _ in range(int(min(READ_SECONDS_MAX, seconds_left()) / _POLL_SECONDS)):
            await clock.get().sleep(_POLL_SECONDS)
            found = self.load(ctx)
            # A password that was committed during this read was valid then, even if the next rotation has begun.
            if not found.next or found.current != before.current:
                return respond()
        raise Unavailable(UNKNOWN)

    # -- an unconfirmed change --

    async def _resolve(self, ctx: MountContext) -> None:
        """Find out which password is valid after an unconfirmed call. The module's docstring lists the outcomes."""
        stored, now_ns = await ctx.atomically(lambda step: (self.load(step), step.now_ns))
        if not stored.next:
            raise self._replaced()
        notes = _notes(ctx).setdefault(self.task, _Unconfirmed(settles_ns=now_ns + SETTLE_SECONDS * NANOSECONDS))
        # A call is *settled* once it is no longer expected to take effect.
        is_settled = notes.settles_ns <= now_ns
        valid = await self._probe(ctx, stored, notes, now_ns)
        if valid == stored.next:
            if not notes.is_repeated:  # The only call has arrived, so no delayed one can disturb a later rotation.
                del _notes(ctx)[self.task]
            await self._finish(ctx, stored.next)
            return
        # Now `valid` is the current password, or None if no login has succeeded. The next password is sent again.
        notes.is_repeated = True
        try:
            await self._send(ctx, stored.next)
        except (InvalidRequest, NotSent) as error:  # This says nothing about the earlier call.
            # The system may have accepted the earlier call, whose change has yet to reach its replicas. A new leader cannot
            # know that. The mount's own password must not be lost, so for that account, every leader waits much longer.
            wait_ns = LATE_SECONDS * NANOSECONDS if self.is_root else 0
            can_still_arrive = now_ns < notes.settles_ns + wait_ns
            # The first row that applies decides:
            #
            #   the current password logs in, and no call can still arrive   the next password is discarded
            #   this call was not sent                                       both passwords stay; the task tries again
            #   the earlier call is not settled, or this is `is_root`        the same
            #   otherwise: rejected and settled, and no login has succeeded  a third password is set
            if valid and not can_still_arrive:
                await self._replace_next(ctx, expected=stored.next, password="")
                raise
            if isinstance(error, NotSent):
                raise Unavailable(f"{UNKNOWN}: {error}") from None
            if not is_settled or self.is_root:
                raise _StillUnknown(f"{UNKNOWN}: {error}") from None
            await self._set_another(ctx, stored.next)
        else:
            await self._prove(ctx, stored.next)

    async def _probe(self, ctx: MountContext, stored: Passwords, notes: _Unconfirmed, now_ns: int) -> str | None:
        """Return the password that logs in; None if neither does, or if they cannot be tried.

        After both have failed, only the mount's own account is tried again within `PROBE_PAUSE_SECONDS`.
        The next password is tried first, because after a change, Active Directory accepts the previous one, too.
        """
        if self.is_root or notes.next_probe_ns <= now_ns:
            with suppress(*_FAILURES), within(seconds_left() * CALL_SHARE):
                for password in filter(None, (stored.next, stored.current)):
                    if await self.logs_in(ctx, password):
                        return password
                notes.next_probe_ns = now_ns + PROBE_PAUSE_SECONDS * NANOSECONDS
        return None

    async def _set_another(self, ctx: MountContext, unconfirmed: str) -> None:
        password = await ctx.atomically(self.generate)
        await self._replace_next(ctx, expected=unconfirmed, password=password)
        try:
            await self._send(ctx, password)
        except (InvalidRequest, NotSent) as error:
            # The third password has had no effect. The unconfirmed one may still be valid, so it is stored again.
            await self._replace_next(ctx, expected=password, password=unconfirmed)
            raise _StillUnknown(f"{UNKNOWN}: {error}") from None
        await self._prove(ctx, password)

    async def _await_earlier_calls(self, ctx: MountContext) -> None:
        """Wait while a delayed call of the last rotation could overwrite a newer password."""
        if notes := _notes(ctx).get(self.task):
            seconds = (notes.settles_ns - await latest_time_ns(ctx)) / NANOSECONDS
            if seconds > seconds_left() * CALL_SHARE:
                raise _StillUnknown("a call of the last rotation may still be under way; try again")
            await clock.get().sleep(max(0, seconds))
            _notes(ctx).pop(self.task, None)

    # -- the steps --

    def _begin(self, step: MountContext) -> str:
        password = self.generate(step)
        self.store_next(step, password)
        self.resume_later(step)
        return password

    async def _send(self, ctx: MountContext, password: str) -> None:
        await await_backup(ctx)
        # The notes are taken out during the call. If the call is cancelled, they stay out, and `_resolve` then assumes that
        # a call has just failed, as it does on a new leader.
        all_notes = _notes(ctx)
        notes = all_notes.pop(self.task, None)
        try:
            with within(seconds_left() * CALL_SHARE):
                await self.set_password(ctx, password)
        except _FAILURES as error:
            if notes is not None:
                if not isinstance(error, (InvalidRequest, NotSent)):  # This call is unconfirmed, too.
                    notes.settles_ns = await latest_time_ns(ctx) + SETTLE_SECONDS * NANOSECONDS
                all_notes[self.task] = notes
            raise
        if notes is not None:
            all_notes[self.task] = notes

    async def _prove(self, ctx: MountContext, password: str) -> None:
        """Commit a password that the system has accepted, once it is in effect."""
        stored = self.load(ctx)
        backoff = Backoff()
        doubt = Doubt.NONE
        warning = ""
        try:
            with within(min(PROOF_SECONDS_MAX, seconds_left() * CALL_SHARE)):
                if not await self._await_login(ctx, stored, password, backoff):
                    doubt = Doubt.DENIED
                    warning = UNVERIFIED
        except _FAILURES as error:
            warning = f"{UNCHECKED}: {error}"
        # A warning means that the login was denied, skipped or impossible. The mount's own account then keeps both
        # passwords, and any other account is committed with the warning. If the stored next password has changed
        # meanwhile, `_finish` raises instead.
        if warning and self.load(ctx).next == password:
            if self.is_root:
                # This call has had its response, so it counts as settled from now on.
                _notes(ctx).setdefault(self.task, _Unconfirmed(settles_ns=await latest_time_ns(ctx)))
                raise _StillUnknown(NO_EFFECT)
            ctx.advise(warning)
            names = {"mount": ctx.mount.path, "role": self.metadata.get("name", "")}
            log.warning(UNVERIFIED if doubt else UNCHECKED, extra=names)
        await self._finish(ctx, password, doubt)

    async def _await_login(self, ctx: MountContext, stored: Passwords, password: str, backoff: Backoff) -> bool:
        """Tell whether a new password logs in. Only the mount's own account is tried more than once."""
        while True:
            if stored.doubt is not Doubt.DENIED and await self.accepts(ctx, password):
                return True
            if not self.is_root:
                return False
            # A login with the current password resets the count of failures that could lock the account. If that login fails,
            # too, further attempts are not safe.
            if not await self.accepts(ctx, stored.current):
                return False
            if not await backoff.pause():
                return False

    async def _finish(self, ctx: MountContext, password: str, doubt: Doubt = Doubt.NONE) -> None:
        def finish(step: MountContext) -> None:
            self.commit(step)
            self.store_doubt(step, doubt)
            self.emit(step)

        await self.before_commit(ctx)
        await self._change(ctx, password, finish)

    async def _replace_next(self, ctx: MountContext, expected: str, password: str) -> None:
        await self._change(ctx, expected, lambda step: self.store_next(step, password))

    async def _change(self, ctx: MountContext, expected: str, change: Callable[[MountContext], None]) -> None:
        """Run `change` in an atomic step and update the task; raise if the stored next password is not `expected`."""

        def run(step: MountContext) -> None:
            if self.load(step).next != expected:
                raise self._replaced()
            change(step)
            self.schedule(step)

        await ctx.atomically(run)

    def _replaced(self) -> Unavailable:
        return Unavailable(f"{self.subject} was replaced or deleted during its rotation")


def _notes(ctx: MountContext) -> _Notes:
    return ctx.resource("unconfirmed-rotations", _NoSettings(), lambda _: _Notes())

"""A mount's own credential: its schedule, and the writes of its configuration after a rotation.

A mount logs in to its external system with a secret from its configuration. After a rotation, the mount has the only copy of
that secret. But a tool such as Terraform still knows the original one, and sends it with each change of the configuration.
Storing it would lock the mount out for good. So each write is first *screened*: an outdated secret is dropped from its
fields, and an unknown one is tried with a login.

The *schedule* is a record beside the configuration (`schedule.py`). It says when the secret rotates, and where the current
one comes from, and it has the hashes of written secrets that rotations have replaced. A task of the same name does what
`rotate-root` does. The schedule puts the credential in one of three states:

| State     | The stored secret                        | A write of another one           | A rotation                |
|-----------|------------------------------------------|----------------------------------|---------------------------|
| WRITTEN   | is empty, or a client knows it           | is stored                        | ends in ONLY_COPY         |
| ONLY_COPY | comes from a rotation, upgrade or import | must log in, and ends in WRITTEN | stays in ONLY_COPY        |
| DISPLACED | has a second one, and logins try both    | must log in, and ends in WRITTEN | first keeps the valid one |

* If no login succeeds, a write cannot tell which secret is valid. A password is then stored, and the former one is kept as
  the second: the state is DISPLACED. A repeat of that write keeps only the valid one. Other kinds of secrets are rejected.
* Tools write the first secret again and again. In each state, its bcrypt hash is recognized, and the rotated one stays.
* A write that has both a secret and a new address never makes the mount send a different secret to that address.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum
from typing import Any, ClassVar, Final, override

from msgspec import Struct
from msgspec.structs import replace

from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.crypto import equal, hash_password, hmac_sha256, password_fits
from conclave.sdk.engine import Context, Later, MountContext, Response
from conclave.sdk.engine.storage import Storage
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, Unavailable
from conclave.sdk.fields.root_rotation import schedule_fields
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.root_credentials.schedule import ROOT_SCHEDULES, SWITCH_SECONDS, RootSchedule, schedule_in
from conclave.sdk.rotation import CALL_SHARE, PasswordRotation, Rotation

State = Enum("State", "WRITTEN ONLY_COPY DISPLACED")
_Sent = Enum("_Sent", "NOTHING SAME OTHER RENAMED")
"""How the secret of a write relates to the stored one.

* NOTHING: there is nothing to screen, for example because the write has no secret, or sets `overwrite_rotated`.
* SAME: it is the stored secret.
* OTHER: it is another secret for the same account.
* RENAMED: it comes with another account name, which may mean the same account, and the stored secret is from a rotation.
"""

PROBE_SECONDS_MAX: Final = 5
"""How long a write tries to find out which secret logs in."""
KEPT: Final = (
    "a rotation has replaced the credential in this request, so the rotated one is kept; "
    "if the account was reset to the old one, write it with overwrite_rotated=true"
)
UNTRIED: Final = (
    "no login succeeds, and the stored credential may be the only copy of a rotated one; "
    "try again when its server responds, or discard it with overwrite_rotated=true"
)
UNPROVEN: Final = (
    "the credential in this request does not log in, and a rotation may have chosen the stored one; "
    "leave it out to keep the stored one, or write it with overwrite_rotated=true"
)
MOVED: Final = (
    "a rotation has replaced the credential in this request, and the rotated one is not sent to a new address; "
    "to use it there, write the address once without the credential; to lose it for good, add overwrite_rotated=true"
)
DISPLACED: Final = (
    "no login succeeds, so the former password is kept and tried, too, until you repeat this write or rotate"
)


class RootCredential(Rotation, ABC):
    """The rotation of the credential in the configuration at `path`, which starts with "config"."""

    secret_fields: ClassVar[tuple[str, ...]]
    """The fields of a write that a rotation changes; the secret comes first."""

    # -- what an engine supplies --

    @abstractmethod
    def login(self, ctx: Context, sent: Any = None) -> tuple[str, str]:
        """Return the account and its secret: as they are stored, or as the fields of a write would leave them."""

    @abstractmethod
    def check(self, ctx: Context) -> None:
        """Raise `InvalidRequest` if the stored configuration has nothing that can be rotated."""

    @abstractmethod
    async def replace_secret(self, ctx: MountContext) -> Response:
        """Rotate, while the caller holds the lock. The step that switches must call `emit`."""

    def moves(self, ctx: Context, sent: Any) -> bool:
        """Tell whether a write adds an address that would get the secret, or something that is signed with it."""
        del ctx, sent
        return False

    def fault_of(self, ctx: Context, record: RootSchedule) -> str:
        """Return why an active schedule does not fit the stored configuration; empty if it does."""
        del ctx, record
        return ""

    def has_second(self, ctx: Context) -> bool:
        """Tell whether logins try a second secret."""
        del ctx
        return False

    def can_keep_both(self, ctx: Context, sent: Any) -> bool:
        """Tell whether the stored secret can stay beside the sent one."""
        del ctx, sent
        return False

    async def was_reset(self, ctx: MountContext, sent: Any) -> bool:
        """Tell whether logins prove that the account has the sent secret, and not the stored one."""
        del ctx, sent
        return False

    @abstractmethod
    async def would_lock_out(self, ctx: MountContext, sent: Any) -> bool:
        """Tell whether the sent secret is refused and the stored one logs in; raise `RequestError` if that is unknown."""

    # -- the states --

    @property
    def _secret_field(self) -> str:
        return self.secret_fields[0]

    def _state(self, ctx: Context) -> State:
        record = self._load(ctx)
        # A second secret is either displaced, or the next one of an unfinished rotation. A rotation of a written secret first
        # stores that secret's hash in `outgoing`. So without this hash, the second secret is a displaced one.
        if record.is_written and not record.outgoing and self.has_second(ctx):
            return State.DISPLACED
        if record.is_written:
            return State.WRITTEN
        # No client has written the secret, so it comes from a rotation (`is_generated`), an upgrade or an import.
        _, secret = self.login(ctx)
        return State.ONLY_COPY if secret else State.WRITTEN

    def may_be_rotated(self, ctx: Context) -> bool:
        """Tell whether a stored secret may be the only copy."""
        return self._state(ctx) is not State.WRITTEN

    def descends(self, live: Storage, restored: Storage, secret: str) -> bool:
        """Tell whether only rotations, and no writes, lead from `secret` in a snapshot to the live secret.

        This works only for a credential whose `login` returns an empty account.
        """
        now = schedule_in(live, self.path)
        then = schedule_in(restored, self.path)
        if not (now.is_generated and now.replaced):
            return False
        if then.is_generated:  # A secret that was written since then would have added its hash.
            return now.replaced == then.replaced
        # A client wrote the snapshot's secret. It must be the last written one that a rotation has replaced.
        return password_fits(_digest("", secret), now.replaced[-1])

    def _relation(self, ctx: Context, sent: Struct) -> _Sent:
        account, secret = self.login(ctx)
        if not secret or not getattr(sent, self._secret_field):
            return _Sent.NOTHING
        if schedule_fields(sent).overwrite_rotated:
            return _Sent.NOTHING
        sent_account, sent_secret = self.login(ctx, sent)
        if sent_account != account:  # The name may be mistyped, or mean the same account.
            return _Sent.RENAMED if self._load(ctx).is_generated else _Sent.NOTHING
        if equal(_digest(account, sent_secret).encode(), _digest(account, secret).encode()):
            return _Sent.SAME
        return _Sent.OTHER if sent_secret else _Sent.NOTHING

    # -- the configuration --

    def write[S: Struct](
        self, ctx: MountContext, sent: S, store: Callable[[MountContext, S], Response]
    ) -> Response | Later:
        """Pass the `screened` fields to `store`, for a handler that is no coroutine."""

        async def later() -> Response:
            fields = await self.screened(ctx, sent)
            return await ctx.atomically(lambda step: store(step, fields))

        # Screening waits for hashes and logins. A write that cannot endanger a rotated secret is stored at once.
        has_history = self._load(ctx).replaced or self.may_be_rotated(ctx)
        may_undo_rotation = has_history and self._relation(ctx, sent) in {_Sent.OTHER, _Sent.RENAMED}
        # With a second secret, even a write of the stored secret is screened. It may name a new address, or end DISPLACED.
        if may_undo_rotation or self.has_second(ctx):
            return later()
        return store(ctx, sent)

    async def screened[S: Struct](self, ctx: MountContext, sent: S) -> S:
        """Return the fields of a write that may be stored.

        Raises:
            InvalidRequest: a secret that does not log in would replace a rotated one, or that would go to a new address.
        """
        fields = await self.without_known_secret(ctx, sent)
        relation = self._relation(ctx, fields)
        # Two writes need a login as proof: an outdated secret under another account name, and an unknown secret that would
        # replace the only copy of a rotated one.
        is_stale = relation is _Sent.RENAMED and await self._was_replaced(ctx, fields)
        replaces_only_copy = relation is _Sent.OTHER and self.may_be_rotated(ctx)
        if not (is_stale or replaces_only_copy):
            return fields
        try:
            locks_out = await _briefly(self.would_lock_out(ctx, fields))
        except (RequestError, OSError) as error:
            if replaces_only_copy and self.can_keep_both(ctx, fields):
                return fields  # `storing` keeps the stored secret beside it.
            raise InvalidRequest(f"{UNTRIED} ({str(error) or 'no response in time'})") from None
        if locks_out:
            raise InvalidRequest(UNPROVEN)
        return replace(fields, overwrite_rotated=True)  # With this mark, `storing` does not keep the stored secret.

    async def without_known_secret[S: Struct](self, ctx: MountContext, sent: S) -> S:
        """Return the fields of a write, without a secret that is stored already or that a rotation has replaced."""
        relation = self._relation(ctx, sent)
        is_stale = relation is _Sent.OTHER and await self._was_replaced(ctx, sent)
        if not (is_stale or relation is _Sent.SAME):
            return sent
        # The sent secret is about to be dropped. A new address would then get a secret that the client has not sent.
        if (is_stale or self.has_second(ctx)) and self.moves(ctx, sent):
            raise InvalidRequest(MOVED)
        if is_stale:
            with suppress(RequestError, OSError):
                if await _briefly(self.was_reset(ctx, sent)):
                    return sent
            ctx.warn(KEPT)
        return replace(sent, **dict.fromkeys(self.secret_fields))  # None stands for an omitted field.

    def save(self, step: MountContext, sent: Struct, *, is_disabled: bool) -> None:
        """Apply the `screened` fields to the schedule, in the step that has stored the configuration.

        Raises:
            InvalidRequest: the schedule is invalid, or the configuration cannot rotate.
        """
        before = self._load(step)
        record = replace(before, timing=before.timing_after(sent), is_disabled=is_disabled)
        if record.is_active:
            self.check(step)
            has_new_schedule = record.timing.schedule not in {"", before.timing.schedule}
            # The time to the next rotation counts from `since_ns`. A changed period alone does not restart that time.
            if not before.is_active or has_new_schedule:
                record = replace(record, since_ns=step.now_ns, has_failed=False)
            if fault := self.fault_of(step, record):
                raise InvalidRequest(fault)
        elif before.is_active or getattr(sent, self._secret_field, None):
            # The write has ended the schedule, or has brought a secret. So reports no longer list an earlier failure.
            record = replace(record, has_failed=False)
        if getattr(sent, self._secret_field, None) is not None:
            record = replace(record, is_generated=False, is_written=True)
        # Even an unchanged schedule is stored if it is active, because that plans its task anew. The write may have corrected
        # the cause of a failure.
        if record != before or record.is_active:
            self._store_schedule(step, record)

    def described(self, ctx: Context) -> dict[str, Any]:
        """Return the schedule, for a read of the configuration."""
        return self._load(ctx).described(ctx)

    def is_scheduled(self, ctx: Context) -> bool:
        """Tell whether it rotates by itself."""
        return self._load(ctx).is_active

    def forget(self, step: MountContext) -> None:
        """End the schedule, in the step that deletes the configuration."""
        step.storage.delete(self.schedule_task)
        step.unschedule(self.schedule_task)

    async def _was_replaced(self, ctx: MountContext, sent: Struct) -> bool:
        stored_account, _ = self.login(ctx)
        _, sent_secret = self.login(ctx, sent)
        digest = _digest(stored_account, sent_secret)
        hashes = self._load(ctx).replaced
        if not hashes:
            return False
        return await ctx.in_thread(lambda: any(password_fits(digest, each) for each in hashes))

    # -- rotations --

    @property
    def schedule_task(self) -> str:
        """The task for which the engine calls `run_schedule`."""
        return ROOT_SCHEDULES + self.path

    async def rotate_root(self, ctx: MountContext) -> Response:
        """Rotate now. A period starts again."""
        async with self.lock(ctx):
            return await self._attempt(ctx)

    async def run_schedule(self, ctx: MountContext) -> None:
        """Rotate if that is due."""
        async with self.lock(ctx):
            if not await ctx.atomically(self._is_due):
                return
            since_ns = self._load(ctx).since_ns
            self.emit_on_failure(ctx)
            try:
                with within(seconds_left() * CALL_SHARE):  # A request that waits for the lock has time left.
                    await self._attempt(ctx)
            except RequestError as error:
                await ctx.atomically(self.note_failure)
                # `Unavailable` is retried every few seconds, and so many failed logins could lock the account.
                raise InternalError(*error.messages) from None

            # A rotation may switch to its new secret only later, because clouds accept one late. Until that switch,
            # `since_ns` is unchanged, and the schedule is still due. So its next attempt is put off.
            def await_switch(step: MountContext) -> None:
                if self._load(step).since_ns == since_ns:
                    step.schedule(self.schedule_task, step.now_ns + SWITCH_SECONDS * NANOSECONDS, target=self.target)

            await ctx.atomically(await_switch)

    @override
    def emit(self, step: MountContext, *, has_failed: bool = False) -> None:
        super().emit(step, has_failed=has_failed)
        if has_failed:
            self.note_failure(step)
        else:
            self._store_schedule(step, self._load(step).rotated(step.now_ns))

    async def _attempt(self, ctx: MountContext) -> Response:
        self.check(ctx)
        await self._hash_outgoing(ctx)
        return await self.replace_secret(ctx)

    async def _hash_outgoing(self, ctx: MountContext) -> None:
        # The hash lets later writes recognize the secret that is about to be replaced. A generated secret needs none.
        if not self._load(ctx).is_generated:
            login = self.login(ctx)
            outgoing = await ctx.in_thread(lambda: hash_password(_digest(*login)))

            def remember(step: MountContext) -> None:
                if self.login(step) != login:
                    raise Unavailable("the configuration has just been changed; try again")
                step.storage.put(self.schedule_task, replace(self._load(step), outgoing=outgoing))

            await ctx.atomically(remember)

    def _is_due(self, step: MountContext) -> bool:
        # This step also writes: if an active schedule is not due, it plans the task for the next time.
        record = self._load(step)
        if not record.is_active:
            return False
        next_ns = record.timing.next_ns(step, record.since_ns)
        if next_ns <= step.now_ns:
            return True
        if record.due_ns(step) < next_ns:  # A rotation was due, but its `rotation_window` has closed.
            self.emit(step, has_failed=True)
        step.schedule(self.schedule_task, next_ns, target=self.target)
        return False

    def note_failure(self, step: MountContext, *, has_failed: bool = True) -> None:
        """Have `sys/reports` list the credential as failing, until a rotation succeeds. `has_failed=False` undoes that."""
        record = self._load(step)
        if record.has_failed == has_failed:
            return
        _, secret = self.login(step)
        if secret:
            step.storage.put(self.schedule_task, replace(record, has_failed=has_failed))

    def _load(self, ctx: Context) -> RootSchedule:
        # This returns the schedule, whereas `load` of a `PasswordRotation` returns the passwords.
        return schedule_in(ctx.storage, self.path)

    def _store_schedule(self, step: MountContext, record: RootSchedule) -> None:
        step.storage.put(self.schedule_task, record)
        if record.is_active:
            step.schedule(self.schedule_task, record.timing.next_ns(step, record.since_ns), target=self.target)
        else:
            step.unschedule(self.schedule_task)


class RootPasswordRotation(RootCredential, PasswordRotation):
    """A root credential that is a password of our choice, so that `PasswordRotation` has the steps of its rotation.

    The second secret is `Passwords.next`. It holds either the next password of an unfinished rotation, or a displaced one.
    """

    is_root = True

    @override
    async def replace_secret(self, ctx: MountContext) -> Response:
        await self.rotate_locked(ctx)
        return Response()

    @override
    async def rotate_locked(self, ctx: MountContext) -> None:
        # `_attempt` ends the state DISPLACED before it rotates, so only the task that resumes rotations can find it here.
        # That task must not try the passwords again and again, because its failed logins could lock the account.
        if self._state(ctx) is State.DISPLACED:
            return
        try:
            await super().rotate_locked(ctx)
        except RequestError:
            if self.has_second(ctx):
                await ctx.atomically(self.note_failure)
            raise

    @override
    def has_second(self, ctx: Context) -> bool:
        return bool(self.load(ctx).next)

    @override
    def can_keep_both(self, ctx: Context, sent: Any) -> bool:
        has_room = not self.has_second(ctx) or self._state(ctx) is State.DISPLACED
        return has_room and not self.moves(ctx, sent)

    @override
    async def screened[S: Struct](self, ctx: MountContext, sent: S) -> S:
        # A repeat of the write that displaced a password tries both again. If that fails, the state stays DISPLACED.
        if self._state(ctx) is State.DISPLACED and self._relation(ctx, sent) is _Sent.SAME:
            with suppress(RequestError, OSError), within(PROBE_SECONDS_MAX):
                await self._keep_working(ctx)
        return await super().screened(ctx, sent)

    def has_moved(self, ctx: Context, since_ns: int) -> bool:
        """Tell whether a write has changed address and password after `since_ns`.

        A password from that time may then belong to another server.
        """
        return since_ns < self._load(ctx).moved_ns

    @contextmanager
    def storing(self, step: MountContext, sent: Struct) -> Iterator[None]:
        """Enclose the code that stores the `screened` fields, to keep or drop the second password."""
        before = self.load(step)
        is_other = self._relation(step, sent) is _Sent.OTHER
        # A password that has passed the login in `screened` has `overwrite_rotated` set, and so is not OTHER.
        is_unproven = is_other and self.may_be_rotated(step) and self.can_keep_both(step, sent)
        is_moved = getattr(sent, self._secret_field) is not None and self.moves(step, sent)
        yield
        if is_moved:
            # The second password is dropped, so that no login sends it to the new address.
            self.store_next(step, "")
            self._store_schedule(step, replace(self._load(step), moved_ns=step.now_ns))
        elif is_unproven:
            # If a password is displaced already, that one stays, because it may be the rotated one.
            self._displace(step, before.next or before.current)
            step.warn(DISPLACED)

    def _displace(self, step: MountContext, password: str) -> None:
        self.store_next(step, password)
        # `_state` takes a second password for a displaced one only with these two values.
        self._store_schedule(step, replace(self._load(step), is_written=True, outgoing=""))

    @override
    async def _attempt(self, ctx: MountContext) -> Response:
        if self._state(ctx) is State.DISPLACED:
            await self._keep_working(ctx)
        return await super()._attempt(ctx)

    async def _keep_working(self, ctx: MountContext) -> None:
        """Keep only the first password that logs in, of a written and a displaced one."""
        stored = self.load(ctx)
        if await self.accepts(ctx, stored.current):
            valid = stored.current
        elif await self.accepts(ctx, stored.next):
            valid = stored.next
        else:
            raise InternalError("the password that was last written to the configuration does not log in")
        keeps_written = valid == stored.current

        def keep(step: MountContext) -> None:
            if self.load(step) != stored:
                # Another request has changed the passwords during the logins.
                raise self._replaced()
            if keeps_written:
                self.store_next(step, "")
            else:
                # The displaced password becomes the current one, and the written one is dropped.
                self.commit(step)
            if not keeps_written or self._load(step).is_generated:  # The state becomes ONLY_COPY.
                step.storage.put(self.schedule_task, replace(self._load(step), is_written=False))

        # `_change` runs `keep` in an atomic step, and updates the task that resumes rotations.
        await self._change(ctx, stored.next, keep)


async def _briefly(probe: Awaitable[bool]) -> bool:
    with within(PROBE_SECONDS_MAX):
        async with asyncio.timeout(seconds_left()):
            return await probe


def _digest(account: str, secret: str) -> str:
    """Return the input for bcrypt, which reads only 72 bytes."""
    return hmac_sha256(account.encode(), secret.encode()).hex()

"""The rotation of a mount's own access key. It survives the leader's death between any two steps.

IAM chooses the id and the secret of a new key, so the key cannot be stored before it exists. An *intent* is stored instead,
with the ids of the user's earlier keys (`access_keys.py`). A rotation has these states:

    intended   IAM may have a key that nobody knows; a task deletes it
    created    the new key is stored; the mount still uses the old one, because IAM takes seconds to propagate a key
    switched   IAM has accepted the new key, and the mount uses it; the old one is deleted next

The record `Rotation` has no field for these states. It is *intended* while its `new` is None, and *switched* once the
mount's configuration has that key. A task is scheduled as long as the record exists. Without the right to list keys, no
intent is stored, because a lost key could not be found.

`RootCredential` describes the overridden methods. The rotation itself begins in `replace_secret`, and a task continues it
in `resume`.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import aclosing
from typing import Any, Final, override

from msgspec import Struct
from msgspec.structs import replace

from conclave.formats.durations import NANOSECONDS
from conclave.providers.aws.access_keys import (
    RESUME_SECONDS,
    Intent,
    create_key,
    create_recorded,
    delete_key,
    delete_unrecorded,
    list_keys,
    new_intent,
)
from conclave.providers.aws.client import AwsClient
from conclave.providers.aws.replies import AwsError
from conclave.providers.aws.settings import AwsSettings, Key, check_settings
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.locks import is_postponed, latest
from conclave.sdk.connectors.retries import Backoff
from conclave.sdk.engine import Context, Later, MountContext, Response
from conclave.sdk.engine.restores import Compared, Loss, Rotated, taking
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.sdk.formats import clean_value
from conclave.sdk.root_credentials.credential import RootCredential
from conclave.sdk.rotation import await_backup

log = logging.getLogger(__name__)

ROOT_TASK: Final = "root-rotation"
"""The name of the task, and the path of the record."""
TARGET: Final = "iam"
"""The target that leases and tasks wait for while IAM is unreachable."""
ACCEPTANCE_ATTEMPTS: Final = 9
"""How often a call is tried while IAM does not know the new key yet; that takes about 20 seconds.

The request then responds with the new id, before its client times out, and the task finishes the rotation.
"""
_UNKNOWN_KEY: Final = ("InvalidClientTokenId", "SignatureDoesNotMatch")


class Rotation(Struct, frozen=True, array_like=True):
    """An unfinished rotation. New fields go last, with defaults."""

    intent: Intent
    old_id: str
    new: Key | None = None
    created_ns: int = 0  # when the record was last saved


class RootKey(RootCredential):
    """The access key in a mount's configuration.

    Args:
        load: returns the mount's settings.
        secret: returns its secret key, also if it has no valid settings.
        store: replaces the key in its configuration, within a step.
        path: the API path of that configuration, for events.
    """

    secret_fields = ("secret_key", "access_key")

    def __init__(
        self,
        load: Callable[[Context], AwsSettings],
        secret: Callable[[Context], str],
        store: Callable[[MountContext, Key], None],
        path: str,
    ) -> None:
        super().__init__(ROOT_TASK, "aws/root-rotate", path, target=TARGET, subject="the access key")
        self.load = load
        self._secret = secret
        self.store = store

    def compared(self, config_type: type[Struct], endpoints: Callable[[Any], Iterable[str]]) -> Compared:
        """Declare the key for restores. `endpoints` returns the addresses in a configuration; empty ones for AWS's own."""
        # A restore could bring back a key that a rotation has deleted from IAM. So it keeps the live key (`merge`) if that
        # is for the same addresses (`logins`), and only rotations lead to it (`descends`). `ROOT_TASK` then runs.
        # Otherwise, the restore reports a secret key that it sets back.
        rotated = Rotated(
            logins=lambda _, config: endpoints(config),
            merge=taking(*self.secret_fields),
            tasks=lambda *_: [ROOT_TASK],
            descends=lambda live, restored, config: self.descends(live, restored, config.secret_key),
        )
        return Compared(
            Loss.ROOT_CREDENTIALS, self.path, config_type, lambda config: [config.secret_key], rotated=rotated
        )

    @override
    def login(self, ctx: Context, sent: Any = None) -> tuple[str, str]:
        secret = self._secret(ctx) if sent is None else clean_value(sent.secret_key)
        return "", secret  # The configuration names no account: the key's id changes with each rotation.

    @override
    def write(self, ctx: MountContext, sent: Any, store: Callable[[MountContext, Any], Response]) -> Response | Later:
        # After a rotation, a tool such as Terraform reads another `access_key` than it has configured, and may write the old
        # id back without a secret. That would pair the old id with the rotated secret.
        has_only_id = sent.access_key and sent.secret_key is None and not sent.overwrite_rotated
        if has_only_id and self.may_be_rotated(ctx) and clean_value(sent.access_key) != self.load(ctx).access_key:
            raise InvalidRequest("the stored secret_key belongs to another access_key; write both, or neither")
        return super().write(ctx, sent, store)

    @override
    def moves(self, ctx: Context, sent: Any) -> bool:
        # Tells whether the write adds an address, which would then get calls that are signed with the key.
        stored = self.load(ctx)
        known = ["", stored.iam_endpoint, stored.sts_endpoint]  # An empty address means AWS's own.
        known += [address for address, _ in stored.sts_fallbacks]
        given = [sent.iam_endpoint, sent.sts_endpoint]
        given += getattr(sent, "sts_fallback_endpoints", None) or ()
        known_addresses = {each.rstrip("/") for each in known}
        given_addresses = {clean_value(each or "").rstrip("/") for each in given}
        return not given_addresses.issubset(known_addresses)

    @override
    async def would_lock_out(self, ctx: MountContext, sent: Any) -> bool:
        # Tells whether AWS rejects the key of the write, but accepts the stored one.
        stored = self.load(ctx)
        names = (*self.secret_fields, "region", "iam_endpoint", "sts_endpoint", "sts_region")
        given = {name: value for name in names if (value := getattr(sent, name, None)) is not None}
        written = check_settings(replace(stored, **given))
        if await _logs_in(written):
            return False
        return await _logs_in(stored)

    @override
    def check(self, ctx: Context) -> None:
        if not self.load(ctx).access_key:
            raise InvalidRequest("cannot rotate the root credentials: no access_key and secret_key are configured")

    @override
    async def replace_secret(self, ctx: MountContext) -> Response:
        earlier = await self._settle_unfinished(ctx)
        self.check(ctx)
        settings = self.load(ctx)
        self.emit_on_failure(ctx)
        async with aclosing(AwsClient(settings)) as client:
            intent, new = await self._create(ctx, client, settings.access_key, earlier)
        rotation = Rotation(intent, settings.access_key, new)
        await self._save(ctx, rotation)
        response = Response({"access_key": new.access_key})
        try:
            await self._complete(ctx, rotation, new)
        except RequestError as error:
            response.warnings = [f"the new key is stored, and replaces the old one in the background: {error}"]
        return response

    async def resume(self, ctx: MountContext) -> None:
        """Finish or roll back an interrupted rotation, as the task `ROOT_TASK`."""
        async with self.lock(ctx):
            # A request that held the lock meanwhile may have scheduled this task for later.
            if not await is_postponed(ctx, ROOT_TASK):
                self.emit_on_failure(ctx)
                await self._settle_unfinished(ctx)
                # This also drops the record of a rotation that was only intended. The task runs `RESUME_SECONDS` after the
                # last save, and by then IAM lists a lost key.
                await self._save(ctx, None)

    async def _create(
        self, ctx: MountContext, client: AwsClient, old_id: str, earlier: Rotation | None
    ) -> tuple[Intent, Key]:
        """Create a key of the mount's user; return the intent for the rotation's record, and the key.

        `earlier` is an interrupted rotation whose key may still appear. The new intent overwrites its record, so that record
        is put back if no key is created.
        """

        async def record(intent: Intent | None) -> None:
            await self._save(ctx, Rotation(intent, old_id) if intent else earlier)

        username = (await client.iam("GetUser")).text("User/UserName")
        try:
            known_ids = [old_id, *await list_keys(client, username)]
        except AwsError as error:
            if error.code != "AccessDenied":
                raise
            # The user may not list its keys. The intent then only carries the user's name, and matches no key.
            return Intent(username, known_ids=[], created_before=0), await _create_unrecorded(client, username)
        new = await create_recorded(client, username, known_ids, record)
        return new_intent(username, known_ids, client.skew_seconds), new

    async def _settle_unfinished(self, ctx: MountContext) -> Rotation | None:
        """Complete or undo the stored rotation, if there is one.

        A rotation that was only intended is undone, but keeps its record and is returned: IAM may not list its key yet.
        """
        rotation = await latest(ctx, ROOT_TASK, Rotation)
        if rotation is None:
            return None
        if rotation.new is None:
            await self._undo(ctx, rotation)
            return rotation
        is_complete = self._is_wanted(ctx, rotation) and await self._try_to_complete(ctx, rotation, rotation.new)
        if not is_complete:
            await self._undo(ctx, rotation)
            await self._save(ctx, None)
        return None

    async def _undo(self, ctx: MountContext, rotation: Rotation) -> None:
        """Delete the key that a rotation has created, or may have created, from IAM."""
        settings = self.load(ctx)
        username = rotation.intent.username
        try:
            async with aclosing(AwsClient(settings)) as client:
                if rotation.new is None:
                    await delete_unrecorded(client, rotation.intent, settings.access_key)
                else:
                    await delete_key(client, username, rotation.new.access_key)
        except InvalidRequest:
            if self._is_wanted(ctx, rotation):
                raise
            # The operator has configured other credentials, which have no rights on that user.
            log.warning("cannot clean up after the rotation of an AWS key", extra={"user": username})

    async def _try_to_complete(self, ctx: MountContext, rotation: Rotation, new: Key) -> bool:
        """Complete a rotation; return False if AWS still rejects its key after `RESUME_SECONDS`, so that it is given up."""
        try:
            await self._complete(ctx, rotation, new)
        except AwsError as error:
            if error.code not in _UNKNOWN_KEY:
                raise
            has_switched = self.load(ctx).access_key == new.access_key
            if has_switched:  # The mount uses the new key, so it must not be given up.
                raise
            if ctx.now_ns < rotation.created_ns + RESUME_SECONDS * NANOSECONDS:
                raise Unavailable("AWS does not accept the key of the last rotation yet; try again") from None
            log.warning("AWS does not accept a new key; the old one stays", extra={"user": rotation.intent.username})
            await ctx.atomically(lambda step: self.emit(step, has_failed=True))
            return False
        return True

    async def _complete(self, ctx: MountContext, rotation: Rotation, new: Key) -> None:
        """Switch to the new key as soon as IAM accepts it, and delete the old one."""

        def switch(step: MountContext) -> None:
            if not self._is_wanted(step, rotation):
                raise Unavailable("the configuration was changed during the rotation")
            if self.load(step).access_key != new.access_key:
                self.emit(step)
            self.store(step, new)

        async with aclosing(AwsClient(self.load(ctx).with_key(new))) as client:
            await _once_accepted(lambda: client.iam("GetUser"))
            await ctx.atomically(switch)
            # Wait briefly until the archives have the new key. A backup with only the deleted key could not log in.
            await await_backup(ctx)
            await _once_accepted(lambda: delete_key(client, rotation.intent.username, rotation.old_id))
        await self._save(ctx, None)

    def _is_wanted(self, ctx: Context, rotation: Rotation) -> bool:
        """Tell whether the mount still has the old or the new key of a rotation."""
        key_id = self.load(ctx).access_key
        is_new_key = rotation.new is not None and key_id == rotation.new.access_key
        return key_id == rotation.old_id or is_new_key

    async def _save(self, ctx: MountContext, rotation: Rotation | None) -> None:
        # Stores the record and schedules its task; None deletes both.
        def save(step: MountContext) -> None:
            if rotation is None:
                step.storage.delete(ROOT_TASK)
                step.unschedule(ROOT_TASK)
            else:
                step.storage.put(ROOT_TASK, replace(rotation, created_ns=step.now_ns))
                # Disabling the mount drops its tasks, except cleanups. So a key that was never stored is still deleted then.
                # The old key then stays, because it may be in use again.
                self.resume_later(step, RESUME_SECONDS, is_cleanup=rotation.new is None)

        await ctx.atomically(save)


async def _logs_in(settings: AwsSettings) -> bool:
    """Tell whether AWS knows a key, whatever its rights. IAM is asked, unless only STS has a configured endpoint."""
    has_only_sts = settings.sts_endpoint and not settings.iam_endpoint
    async with aclosing(AwsClient(settings)) as client:
        try:
            await (client.sts("GetCallerIdentity") if has_only_sts else client.iam("GetUser"))
        except AwsError as error:
            if error.code in _UNKNOWN_KEY:
                return False
            if error.code != "AccessDenied":
                raise
    return True


async def _create_unrecorded(client: AwsClient, username: str) -> Key:
    try:
        return await create_key(client, username, may_repeat=True)
    except NotSent:
        raise
    except Unavailable as error:
        raise Unavailable(
            f'{error}; if "{username}" now has a second key, delete it: finding it needs iam:ListAccessKeys'
        ) from None


async def _once_accepted(call: Callable[[], Awaitable[object]]) -> None:
    """Repeat a call while IAM does not know the new key that signs it."""
    backoff = Backoff(ACCEPTANCE_ATTEMPTS)
    while True:
        try:
            await call()
        except AwsError as error:
            if error.code != "InvalidClientTokenId" or not await backoff.pause():
                raise
        else:
            return

"""The rotation of a mount's own access key. It survives the leader's death between any two steps.

    intended   IAM may have a key that nobody knows; a task deletes it
    created    the new key is stored; the mount still uses the old one, because IAM takes seconds to propagate a key
    switched   IAM has accepted the new key, and the mount uses it; the old one is deleted next

A task is scheduled as long as the record exists.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from conclave.formats.durations import NANOSECONDS
from conclave.providers.aws.access_keys import (
    RESUME_SECONDS,
    Intent,
    create_key,
    delete_key,
    delete_unrecorded,
    list_keys,
    new_intent,
)
from conclave.providers.aws.client import AwsClient
from conclave.providers.aws.replies import AwsError
from conclave.providers.aws.settings import AwsSettings, Key
from conclave.sdk.connectors.locks import locked
from conclave.sdk.engine import Context, MountContext, Response
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable

log = logging.getLogger(__name__)

ROOT_TASK: Final = "root-rotation"
"""The name of the task, and the path of the record."""
TARGET: Final = "iam"
"""The target that leases and tasks wait for while IAM is unreachable."""
RESPONSE_SECONDS_MAX: Final = 8.0
"""After this, a request leaves the rest to the task, so that it responds within `CALL_SECONDS_MAX`."""
_UNKNOWN_KEY: Final = ("InvalidClientTokenId", "SignatureDoesNotMatch")


class Rotation(Struct, frozen=True, array_like=True):
    """An unfinished rotation. New fields go last, with defaults."""

    intent: Intent
    old_id: str
    new: Key | None = None
    created_ns: int = 0


class RootKey(Struct, frozen=True):
    """The access key in a mount's configuration.

    Attributes:
        load: returns the mount's settings.
        store: replaces the key in its configuration, within a step.
        path: the API path of that configuration, for events.
    """

    load: Callable[[Context], AwsSettings]
    store: Callable[[MountContext, Key], None]
    path: str

    async def rotate(self, ctx: MountContext) -> Response:
        """Replace the key, and return the id of the new one.

        Raises:
            RequestError: no key is configured, or none could be created. The old one stays valid.
        """
        deadline = asyncio.get_running_loop().time() + RESPONSE_SECONDS_MAX
        async with locked(ctx, [ROOT_TASK], "the access key"):
            settings, earlier = await self._continue(ctx)
            if not settings.access_key:
                raise InvalidRequest("cannot rotate the root credentials: no access_key and secret_key are configured")
            ctx.emit_on_failure("aws/root-rotate-fail", self.path)
            rotation = await _create(ctx, settings, is_first=earlier is None)
            assert rotation.new is not None
            response = Response({"access_key": rotation.new.access_key})
            try:
                async with asyncio.timeout_at(deadline):
                    await self._complete(ctx, settings, rotation, rotation.new)
            except (RequestError, TimeoutError) as error:
                cause = str(error) or "AWS responds slowly"
                response.warnings = [f"the new key is stored, and replaces the old one in the background: {cause}"]
        return response

    async def resume(self, ctx: MountContext) -> None:
        """Finish or roll back an interrupted rotation, as the task `ROOT_TASK`."""
        ctx.emit_on_failure("aws/root-rotate-fail", self.path)
        async with locked(ctx, [ROOT_TASK], "the access key"):
            await self._continue(ctx)
            await _save(ctx, None)

    async def _continue(self, ctx: MountContext) -> tuple[AwsSettings, Rotation | None]:
        """Settle an unfinished rotation in IAM; return the settings after that, and the rotation."""
        settings, rotation = await self._latest(ctx)
        if rotation is None:
            return settings, None
        new = rotation.new
        is_replaced = settings.access_key not in (rotation.old_id, new.access_key if new else None)
        try:
            if new is None or not await self._completed(ctx, settings, rotation, new, is_replaced=is_replaced):
                async with aclosing(AwsClient(settings)) as client:
                    await delete_unrecorded(client, rotation.intent, settings.access_key)
        except InvalidRequest:
            if not is_replaced:
                raise
            # The operator has configured other credentials, which have no rights on that user.
            log.warning("cannot clean up after the rotation of an AWS key", extra={"user": rotation.intent.username})
        return (await self._latest(ctx))[0], rotation

    async def _completed(
        self, ctx: MountContext, settings: AwsSettings, rotation: Rotation, new: Key, *, is_replaced: bool
    ) -> bool:
        """Complete a rotation; return False if its key is of no use."""
        if is_replaced:
            return False
        try:
            await self._complete(ctx, settings, rotation, new)
        except AwsError as error:
            if error.code not in _UNKNOWN_KEY or settings.access_key == new.access_key:
                raise
            if ctx.now_ns < rotation.created_ns + RESUME_SECONDS * NANOSECONDS:
                raise Unavailable("AWS does not accept the key of the last rotation yet; try again") from None
            log.warning("AWS does not accept a new key; the old one stays", extra={"user": rotation.intent.username})
            return False
        return True

    async def _complete(self, ctx: MountContext, settings: AwsSettings, rotation: Rotation, new: Key) -> None:
        """Switch to the new key as soon as IAM accepts it, and delete the old one."""

        def switch(step: MountContext) -> None:
            if self.load(step).access_key not in (rotation.old_id, new.access_key):
                raise Unavailable("the configuration was changed during the rotation")
            if self.load(step).access_key != new.access_key:
                step.emit("aws/root-rotate", self.path)
            self.store(step, new)

        async with aclosing(AwsClient(settings.with_key(new))) as client:
            await client.iam("GetUser", retry_on=_UNKNOWN_KEY[:1])
            await ctx.atomically(switch)
            await delete_key(client, rotation.intent.username, rotation.old_id)
        await _save(ctx, None)

    async def _latest(self, ctx: MountContext) -> tuple[AwsSettings, Rotation | None]:
        return await ctx.atomically(lambda step: (self.load(step), step.storage.get(ROOT_TASK, Rotation)))


async def _create(ctx: MountContext, settings: AwsSettings, *, is_first: bool) -> Rotation:
    """Create a key and store it. After an earlier attempt, that attempt's key may still appear: the record then stays."""
    async with aclosing(AwsClient(settings)) as client:
        username = (await client.iam("GetUser")).text("User/UserName")
        known_ids = [settings.access_key, *await list_keys(client, username)]
        rotation = Rotation(new_intent(username, known_ids), settings.access_key)
        await _save(ctx, rotation)
        try:
            new = await create_key(client, username)
        except AwsError:
            if is_first:
                await _save(ctx, None)
            raise
    rotation = replace(rotation, new=new, created_ns=ctx.now_ns)
    await _save(ctx, rotation)
    return rotation


async def _save(ctx: MountContext, rotation: Rotation | None) -> None:
    def save(step: MountContext) -> None:
        if rotation is None:
            step.storage.delete(ROOT_TASK)
            step.unschedule(ROOT_TASK)
        else:
            step.storage.put(ROOT_TASK, rotation)
            # A disabled mount removes a key that was never stored. It must not delete the old one, which may be in use again.
            due_ns = step.now_ns + RESUME_SECONDS * NANOSECONDS
            step.schedule(ROOT_TASK, due_ns, target=TARGET, is_cleanup=rotation.new is None)

    await ctx.atomically(save)

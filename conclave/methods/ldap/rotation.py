"""`config/rotate-root`: a new password for the account with which the method searches.

The new password is stored before the directory gets it. If the leader or the connection fails in between, either may be the
valid one: logins try both, and a task finishes the rotation.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from conclave.methods.ldap.settings import Config
from conclave.sdk import Engine, Feature, InvalidRequest, MountContext, Response, Unavailable, hints, operation
from conclave.sdk.connectors.ldap_client import DirectoryRejection, EntryChange, check_urls, connected, password_changes
from conclave.sdk.crypto import new_base62
from conclave.sdk.formats import NANOSECONDS

PASSWORD_CHARACTERS: Final = 64
RACF_PASSWORD_CHARACTERS: Final = 8
RESUME_SECONDS: Final = 15
"""When an unfinished rotation is resumed: after the time limit of its request."""
_TASK: Final = "root"


class _Nothing(Struct, frozen=True):
    """A lock needs no settings."""


class _Lock(asyncio.Lock):
    """Held during a rotation: the last password that is set must be the one that is kept."""

    async def aclose(self) -> None:
        """Do nothing: nothing is open."""


class RotationOperations(Engine):
    """The path `config/rotate-root`."""

    @operation("config/rotate-root", update=True)
    @hints(
        title="Rotate the root password",
        destroys="The current password stops working. Only this mount knows the new one, and nobody can read it.",
    )
    async def rotate_root(self, ctx: MountContext) -> Response:
        """Change the password of `binddn`; nobody else knows the new one."""
        ctx.require(Feature.VAULT_FIELDS)
        await _rotate(ctx, _begin)
        return Response()

    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Finish an interrupted rotation."""
        del task
        await _rotate(ctx, _stored)


async def _rotate(ctx: MountContext, begin: Callable[[MountContext], Config]) -> None:
    lock = ctx.resource("rotation", _Nothing(), lambda _: _Lock())
    if lock.locked():
        raise Unavailable("the password is being changed by another request; try again")
    async with lock:
        is_resumed = bool(_stored(ctx).next_password)
        config = await ctx.atomically(begin)
        if not config.next_password:
            return
        ctx.emit_on_failure("ldap/root-rotate-fail", "config")
        try:
            await ctx.call(partial(_set_password, config, ctx.now_ns))
        except DirectoryRejection as rejection:
            # An earlier attempt may have set it for an account that is locked.
            if not (is_resumed and rejection.is_login):
                await ctx.atomically(partial(_finish, config.next_password, is_set=False))
            raise InvalidRequest(f"failed to change the password: {rejection}") from None
        await ctx.atomically(partial(_finish, config.next_password, is_set=True))


def _begin(step: MountContext) -> Config:
    """Store the next password, unless an interrupted rotation has one, and return the configuration."""
    config = _stored(step)
    if not config.has_reader:
        raise InvalidRequest("auth is not using authenticated search, no root to rotate")
    if not config.next_password:
        config = replace(config, next_password=_new_password(step, config))
        step.storage.put("config", config)
    step.schedule(_TASK, step.now_ns + RESUME_SECONDS * NANOSECONDS, target="directory")
    return config


def _finish(password: str, step: MountContext, *, is_set: bool) -> None:
    config = _stored(step)
    if config.next_password == password:  # Otherwise, an operator has configured other credentials meanwhile.
        if is_set:
            config = replace(config, bindpass=password, last_password=config.bindpass, rotated_ns=step.now_ns)
            step.emit("ldap/root-rotate", "config")
        step.storage.put("config", replace(config, next_password=""))
        step.unschedule(_TASK)


def _set_password(config: Config, now_ns: int) -> None:
    urls = check_urls(config.rotation_url or config.url)
    settings = replace(config.connection(), urls=urls, user=config.binddn, passwords=config.reader_passwords(now_ns))
    with connected(settings) as directory:
        if directory.password != config.next_password:
            changes = password_changes(config.schema.lower(), config.next_password)
            directory.change(EntryChange("modify", config.binddn, changes))


def _new_password(step: MountContext, config: Config) -> str:
    if config.password_policy:
        return step.password(config.password_policy)
    return new_base62(step.random, RACF_PASSWORD_CHARACTERS if config.schema.lower() == "racf" else PASSWORD_CHARACTERS)


def _stored(ctx: MountContext) -> Config:
    return ctx.storage.get("config", Config) or Config()

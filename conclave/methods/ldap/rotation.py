"""`config/rotate-root`: a new password for the *reader*, the account `binddn` with which the method searches the directory.

This file supplies only what is specific to the auth method. `sdk/rotation.py` has the steps of a rotation and explains the
overridden methods, and `providers/ldap/rotation.py` has the calls to the directory.
"""

from typing import Final, override

from msgspec.structs import replace

from conclave.methods.ldap.settings import Config
from conclave.providers.ldap.rotation import BindRotation, compared_bind
from conclave.providers.ldap.sessions import LoginRejected, Session
from conclave.providers.ldap.settings import PASSWORD_CHARACTERS
from conclave.sdk import Context, Engine, InvalidRequest, MountContext, Response, hints, operation
from conclave.sdk.connectors.ldap_client import DirectorySettings, EntryChange, check_urls, password_changes
from conclave.sdk.crypto import new_base62

RACF_PASSWORD_CHARACTERS: Final = 8
"""The length of a new password in IBM's RACF, which is one of the kinds of directory that `schema` can name."""


class RotationOperations(Engine):
    """The path `config/rotate-root`."""

    # This lets a restore keep the live `bindpass`, if a rotation has replaced the one in the snapshot.
    compared = (compared_bind(Config),)

    @operation("config/rotate-root", update=True)
    @hints(
        title="Rotate the root password",
        destroys="The current password stops working. Only this mount knows the new one, and nobody can read it.",
    )
    async def rotate_root(self, ctx: MountContext) -> Response:
        """Change the password of `binddn`; nobody else knows the new one."""
        try:
            return await READER.rotate_root(ctx)
        except LoginRejected as error:
            raise InvalidRequest(f"failed to change the password: {error}") from None

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        if task == READER.schedule_task:
            await READER.run_schedule(ctx)
        else:  # The other task resumes an unfinished rotation.
            await READER.run_task(ctx)


class _ReaderRotation(BindRotation):
    config_type = Config

    @override
    def generate(self, step: MountContext) -> str:
        config = _with_reader(step)
        if config.password_policy:
            return step.password(config.password_policy)
        is_racf = config.schema.lower() == "racf"
        return new_base62(step.random, RACF_PASSWORD_CHARACTERS if is_racf else PASSWORD_CHARACTERS)

    @override
    def check(self, ctx: Context) -> None:
        _with_reader(ctx)

    @override
    def settings_of(self, ctx: Context, config: Config) -> DirectorySettings:
        urls = check_urls(config.rotation_url or config.url)
        return replace(config.connection(), urls=urls, user=config.binddn, passwords=config.bind_passwords(ctx.now_ns))

    @override
    async def password_change(self, ctx: Context, session: Session, password: str) -> EntryChange:
        config = _with_reader(ctx)
        return EntryChange("modify", config.binddn, password_changes(config.schema.lower(), password))


READER: Final = _ReaderRotation()


def _with_reader(ctx: Context) -> Config:
    """Return the configuration, or raise `InvalidRequest` if it has no reader."""
    config = ctx.storage.get("config", Config)
    if config is None or not config.has_reader:
        raise InvalidRequest("auth is not using authenticated search, no root to rotate")
    return config

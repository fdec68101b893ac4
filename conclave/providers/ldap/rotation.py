"""Passwords of entries for `sdk/rotation.py`: a modify request sets one, and a bind tests it."""

from abc import abstractmethod
from typing import ClassVar, Final

from msgspec.structs import replace
from typing_extensions import override

from conclave.providers.ldap.sessions import TARGET, LoginRejected, Session, open_session
from conclave.providers.ldap.settings import DirectoryConfig
from conclave.sdk import Context, MountContext, Unavailable
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.ldap_client import DirectoryRejection, DirectorySettings, EntryChange, hidden
from conclave.sdk.rotation import PasswordRotation, Passwords

_OTHER: Final = 80
"""The result code of OpenLDAP's load balancer for a lost response. RACF uses it for rejections."""


class EntryRotation(PasswordRotation):
    """The rotation of one entry's password."""

    @abstractmethod
    def settings(self, ctx: Context) -> DirectorySettings:
        """Return how to log in for the change."""

    @abstractmethod
    async def user(self, ctx: MountContext) -> str:
        """Return the name with which the entry logs in."""

    @abstractmethod
    async def password_change(self, ctx: Context, session: Session, password: str) -> EntryChange:
        """Return the request that sets the password."""

    @override
    async def set_password(self, ctx: MountContext, password: str) -> None:
        async with open_session(ctx, lambda: self.settings(ctx), password) as session:
            change = await self.password_change(ctx, session, password)
            # Writes and deletions do not wait for the lock, so that they work while the directory hangs.
            if self.load(ctx).next != password:
                raise NotSent("the account was replaced or deleted during its rotation")
            try:
                await session.change(change)
            except DirectoryRejection as rejection:
                if rejection.code == _OTHER and not change.changes[0].attribute.startswith("racf"):
                    raise Unavailable(hidden(str(rejection), [password])) from None
                raise

    @override
    async def logs_in(self, ctx: MountContext, password: str) -> bool:
        settings = replace(self.settings(ctx), user=await self.user(ctx), passwords=(password,))
        try:
            async with open_session(ctx, lambda: settings):
                return bool(settings.user)  # An anonymous login proves nothing.
        except LoginRejected:
            return False


class BindRotation(EntryRotation):
    """The rotation of `bindpass`, in the record `config`."""

    is_root = True
    config_type: ClassVar[type[DirectoryConfig]]

    def __init__(self) -> None:
        super().__init__("root", "ldap/root-rotate", "config", target=TARGET)

    @override
    async def user(self, ctx: MountContext) -> str:
        return self.settings(ctx).user

    @override
    def load(self, ctx: Context) -> Passwords:
        config = self._stored(ctx)
        return Passwords(config.bindpass, config.next_password)

    @override
    def store_next(self, step: MountContext, password: str) -> None:
        step.storage.put("config", replace(self._stored(step), next_password=password))

    @override
    def commit(self, step: MountContext) -> None:
        old = self._stored(step)
        new = replace(
            old, bindpass=old.next_password, next_password="", last_password=old.bindpass, rotated_ns=step.now_ns
        )
        step.storage.put("config", new)

    def _stored(self, ctx: Context) -> DirectoryConfig:
        return ctx.storage.get("config", self.config_type) or self.config_type()

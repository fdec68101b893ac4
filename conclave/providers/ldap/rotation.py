"""Rotates the password of an entry in an LDAP directory: a modify request sets it, and a *bind* (a login) tests it.

`sdk/rotation.py` has the steps of every rotation, and `sdk/root_credentials/credential.py` those for a mount's own account.
They document the methods that are overridden here. The new password is stored as the *next* one before the directory gets it,
and `commit` makes it the current one.

`EntryRotation` is for any entry. `BindRotation` is for the mount's own account, `binddn`. In its methods, `sent` has the
fields of a write of `config` that is not stored yet.
"""

import re
from abc import abstractmethod
from operator import attrgetter
from typing import Any, ClassVar, Final, override

from msgspec import Struct
from msgspec.structs import replace

from conclave.providers.ldap.sessions import TARGET, LoginRejected, Session, open_session
from conclave.providers.ldap.settings import OLD_PASSWORD_SECONDS, DirectoryConfig
from conclave.sdk import Context, MountContext, Unavailable
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.ldap_client import DirectoryRejection, DirectorySettings, EntryChange, hidden
from conclave.sdk.engine.restores import Compared, Loss, Rotated, taking
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.root_credentials.credential import RootPasswordRotation
from conclave.sdk.root_credentials.schedule import ROOT_SCHEDULES
from conclave.sdk.rotation import PasswordRotation, Passwords

_OTHER: Final = 80
"""LDAP's result code "other". OpenLDAP's load balancer sends it for a lost response; IBM's RACF, for a real rejection."""
_INVALID_CREDENTIALS: Final = 49
_AFTER_PASSWORD: Final = re.compile(r"\bdata 53[01]\b")
"""Active Directory's reasons after a correct password: the account may not log in at this time, or from this host."""
_UNUSABLE: Final = re.compile(r"\bdata (?:53[23]|701|77[35])\b")
"""Its reasons for an account that is expired, disabled or locked, or must change its password."""
_TASK: Final = "root"
ERASE_TASK: Final = f"{ROOT_SCHEDULES}last-password"
"""Erases the former password once no replica needs it; for `run_task`."""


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
        # The last argument is not for the login. It keeps the new password out of error messages.
        async with open_session(ctx, lambda: self.settings(ctx), password) as session:
            change = await self.password_change(ctx, session, password)
            # Writes and deletions of the account do not wait for the rotation's lock, so that they work while the directory
            # hangs. One may have dropped this password while the session was being opened.
            if self.load(ctx).next != password:
                raise NotSent("the account was replaced or deleted during its rotation")
            try:
                await session.change(change)
            except DirectoryRejection as rejection:
                if rejection.code == _OTHER and not change.changes[0].attribute.startswith("racf"):
                    # The change may have happened. A rejection would discard the next password; this error keeps it.
                    raise Unavailable(hidden(str(rejection), [password])) from None
                raise

    @override
    async def logs_in(self, ctx: MountContext, password: str) -> bool:
        settings = replace(self.settings(ctx), user=await self.user(ctx), passwords=(password,))
        try:
            async with open_session(ctx, lambda: settings):
                return bool(settings.user)  # An anonymous login proves nothing.
        except LoginRejected as rejection:
            if rejection.code != _INVALID_CREDENTIALS or _UNUSABLE.search(str(rejection)):
                raise  # This rejection does not tell whether the password is right.
            return bool(_AFTER_PASSWORD.search(str(rejection)))


class BindRotation(RootPasswordRotation, EntryRotation):
    """The rotation of `bindpass`, in the record `config`."""

    secret_fields = ("bindpass",)
    config_type: ClassVar[type[DirectoryConfig]]

    def __init__(self) -> None:
        super().__init__(_TASK, "ldap/root-rotate", "config", target=TARGET)

    @abstractmethod
    def settings_of(self, ctx: Context, config: Any) -> DirectorySettings:
        """Return how a configuration of `config_type` logs in."""

    @override
    def settings(self, ctx: Context) -> DirectorySettings:
        # This raises `InvalidRequest` if the configuration has no account whose password could be rotated.
        self.check(ctx)
        return self.settings_of(ctx, self._stored(ctx))

    @override
    def login(self, ctx: Context, sent: Struct | None = None) -> tuple[str, str]:
        # This does not log in. It returns the account and the password: as they are stored, or as the write would leave them.
        config = self._stored(ctx) if sent is None else overwritten(self._stored(ctx), sent)
        return config.account, config.bindpass

    @override
    def moves(self, ctx: Context, sent: Struct) -> bool:
        before = self._stored(ctx)
        return not overwritten(before, sent).servers <= before.servers  # The write adds a server.

    @override
    async def logs_in(self, ctx: MountContext, password: str) -> bool:
        # `settings` may name a server that is only for changes (`rotation_url`). The password must work on the usual ones.
        urls = self._stored(ctx).connection().urls
        return await _binds(ctx, replace(self.settings(ctx), urls=urls, passwords=(password,)))

    @override
    async def was_reset(self, ctx: MountContext, sent: Struct) -> bool:
        before = self._stored(ctx)
        config = overwritten(before, sent)
        # The account was reset to the sent password if no stored password logs in, and the sent one does.
        with_stored_passwords = self.settings_of(ctx, replace(config, bindpass=before.bindpass))
        if await _binds(ctx, with_stored_passwords):
            return False
        return await _binds(ctx, replace(with_stored_passwords, passwords=(config.bindpass,)))

    @override
    async def would_lock_out(self, ctx: MountContext, sent: Struct) -> bool:
        before = self._stored(ctx)
        # The write would lock the mount out if its own password fails, and a stored one logs in. If the write changes the
        # account or the password, `replacing` drops the next and the former password, as storing the write would.
        written = self.settings_of(ctx, overwritten(before, sent).replacing(before))
        if await _binds(ctx, written):
            return False
        # If the stored password fails, too, the account may be locked. Then the answer is unknown, and `open_session` raises.
        async with open_session(ctx, lambda: self.settings_of(ctx, before)):
            return bool(before.binddn)  # An anonymous login proves nothing.

    @override
    def schedule(self, step: MountContext) -> None:
        super().schedule(step)
        config = self._stored(step)
        # After a rotation, logins also try the former password for a while, because replicas get the new one later.
        if config.last_password and not config.next_password:
            until_ns = config.rotated_ns + OLD_PASSWORD_SECONDS * NANOSECONDS
            if step.now_ns < until_ns:
                step.schedule(ERASE_TASK, until_ns, target=self.target)
            else:
                step.storage.put("config", replace(config, last_password=""))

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


def compared_bind(config_type: type[DirectoryConfig], *user_fields: str) -> Compared:
    """Return the declaration with which a restore keeps the live `bindpass`, instead of the snapshot's outdated one.

    The restore does so only if the snapshot has the same user, on servers that the live configuration has, too. `user_fields`
    are the fields of the configuration that, with `binddn`, make up the name of that user. See `sdk/engine/restores.py`.
    """
    user_of = attrgetter("account", *user_fields)
    rotated = Rotated(
        logins=lambda _, config: [(url, user_of(config)) for url in config.servers if config.bindpass],
        merge=taking("bindpass", "next_password", "last_password", "rotated_ns"),
        tasks=lambda *_: [_TASK],
        unfinished=lambda config: [config.next_password],
    )
    return Compared(
        Loss.ROOT_CREDENTIALS,
        path="config",
        record_type=config_type,
        values=attrgetter("bindpass", "next_password"),
        rotated=rotated,
    )


async def _binds(ctx: MountContext, settings: DirectorySettings) -> bool:
    try:
        async with open_session(ctx, lambda: settings):
            return bool(settings.user)  # An anonymous login proves nothing.
    except LoginRejected:
        return False

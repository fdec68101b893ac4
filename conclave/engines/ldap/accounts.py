"""Existing accounts of the directory whose passwords the engine changes: those of static roles and of libraries.

Each account belongs to one static role or one library. A *static role* changes its account's password periodically. A
*library* lends each of its accounts to one client at a time, and changes the password at the *check-in*, when the account is
returned (`library.py`).

`sdk/rotation.py` has the steps of a change, and calls the methods of `AccountRotation`. An account has these states:

* `is_requested` is set if a request wants the change, such as a check-in. A task retries until the change is done.
* `next_password` is stored before the directory gets it. While it is set, the directory may have either password.
* `AccountRotation.commit` makes it the `password`, and clears both fields. A requested change also ends the loan.
"""

from collections.abc import Hashable, Iterable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, override

from msgspec import Struct
from msgspec.structs import replace

from conclave.engines.ldap.config import ROOT_ROTATION, Config, configured, engine_session, new_password
from conclave.providers.ldap.rotation import EntryRotation
from conclave.providers.ldap.sessions import TARGET, Session
from conclave.sdk import Context, InvalidRequest, MountContext, Storage
from conclave.sdk.connectors.ldap_client import DirectoryRejection, DirectorySettings, EntryChange
from conclave.sdk.connectors.locks import locked
from conclave.sdk.crypto import hash_text
from conclave.sdk.engine.restores import Rotated
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.root_credentials.own_account import own_account_error
from conclave.sdk.root_credentials.schedule import schedule_in
from conclave.sdk.rotation import Doubt, Passwords

TASK: Final = "password/"
"""Followed by an account's key, this names the task that changes its password, and the lock of that change."""


class Loan(Struct, frozen=True, array_like=True):
    """Who has borrowed an account of a library. New fields come last, with defaults."""

    id: str
    token: str  # a hash of the borrower's token
    entity_id: str = ""
    accessor: str = ""  # of the token, if the loan was imported: `token` is then Vault's hash


class Account(Struct, frozen=True, array_like=True):
    """An account, as it is stored. New fields come last, with defaults.

    Attributes:
        username: as the role or the library has it; the directory ignores case.
        owner: "static-role/web" or "library/team".
        dn: of the entry; empty: it is searched by the user's name.
        password: the one that is shown; empty: the engine does not know it.
        last_password: the one before.
        next_password: stored before the directory gets it; empty between changes.
        is_requested: whether a request has asked for a change that is not finished. Its loan ends with that change.
        period_seconds: of a static role: how long a password is valid.
        counted_ns: when the current period began; 0 until the account's creation is complete.
        rotated_ns: when the password was last changed; 0: never.
        password_policy: of a static role; empty: that of the configuration.
        doubt: whether the directory has denied a login with the password after a rotation. Clients then get a warning.
    """

    username: str
    owner: str
    dn: str = ""
    password: str = ""
    last_password: str = ""
    next_password: str = ""
    is_requested: bool = False
    loan: Loan | None = None
    period_seconds: int = 0
    counted_ns: int = 0
    rotated_ns: int = 0
    password_policy: str = ""
    doubt: Doubt = Doubt.NONE

    def __repr__(self) -> str:
        return f"Account({self.username!r})"

    @property
    def key(self) -> str:
        """The name of its record below `account/`."""
        return account_key(self.username)

    @property
    def static_role(self) -> str:
        """The name of its static role; empty if it belongs to a library."""
        kind, _, name = self.owner.partition("/")
        return name if kind == "static-role" else ""

    @property
    def due_ns(self) -> int:
        """When its password is to be changed; 0 for an account of a library, which has no period."""
        return self.counted_ns + self.period_seconds * NANOSECONDS if self.period_seconds else 0

    @property
    def is_incomplete(self) -> bool:
        """Whether its first password has not been set."""
        return not self.counted_ns

    @property
    def is_available(self) -> bool:
        """Whether a library can lend it."""
        return self.loan is None and not self.next_password and bool(self.password)


def account_key(username: str) -> str:
    """Return the name of an account's record below `account/`. It ignores case, as the directory does."""
    return hash_text(username.casefold(), "ldap account")


def find(storage: Storage, username: str) -> Account | None:
    """Return an account that the engine manages."""
    return storage.get(f"account/{account_key(username)}", Account)


def save(ctx: MountContext, account: Account) -> None:
    """Store an account, and schedule the next rotation of its password."""
    ctx.storage.put(f"account/{account.key}", account)
    AccountRotation(account).schedule(ctx)


def forget(ctx: MountContext, username: str) -> None:
    """Stop managing an account; the directory keeps it, with its last password."""
    ctx.storage.delete(f"account/{account_key(username)}")
    ctx.unschedule(TASK + account_key(username))


def check_free(ctx: Context, username: str, owner: str) -> None:
    """Check that an account can become that of a role or library.

    Raises:
        InvalidRequest: it belongs to another.
    """
    found = find(ctx.storage, username)
    if found is None:
        return
    is_repeated_creation = found.is_incomplete and found.owner == owner
    if not is_repeated_creation:
        raise InvalidRequest(f'"{username}" is already managed by the secrets engine')


def check_not_own(config: Config | None, *accounts: Account | None) -> None:
    """Raise `InvalidRequest` if the engine logs in with one of the accounts."""
    if config and any(each and config.is_own(each.username, each.dn) for each in accounts):
        raise own_account_error("username, dn or service_account_names")


def is_own(ctx: Context, account: Account | None) -> bool:
    """Tell whether the engine logs in with an account."""
    config = ctx.storage.recall("config", Config)
    return config is not None and account is not None and config.is_own(account.username, account.dn)


def adopt(ctx: MountContext, account: Account) -> None:
    """Store a new account. If an earlier request has left its first password unconfirmed, that change continues."""
    check_not_own(configured(ctx), account)
    found = find(ctx.storage, account.username)
    if found and found.dn == account.dn:
        account = replace(account, next_password=found.next_password)
    save(ctx, account)


def is_unchanged(storage: Storage, username: str) -> bool:
    """Tell whether a new account certainly has the password that it had before, so that the engine may forget it."""
    account = find(storage, username)
    # `next_password` is stored before the directory gets it. So without one, no change can have reached the directory.
    return account is None or (account.is_incomplete and not account.next_password)


def locked_accounts(ctx: MountContext, usernames: Iterable[str]) -> AbstractAsyncContextManager[None]:
    """Take the locks of these accounts' rotations."""
    return locked(ctx, [TASK + account_key(each) for each in usernames])


async def find_dn(ctx: Context, session: Session, account: Account) -> str:
    """Return the DN of an account's entry, for a change of its password.

    Raises:
        InvalidRequest: the engine itself logs in with this entry.
    """
    config = configured(ctx)
    dn = account.dn or await session.read(lambda it: it.find_one(config.userdn, config.userattr, account.username))
    check_not_own(config, replace(account, dn=dn))
    # One entry has several spellings of its DN, so the check is repeated with the directory's own spelling of both. Without
    # "=", `binddn` is no DN, but a login name such as "admin@corp.example".
    if config.bindpass and "=" in config.binddn:
        own = await _as_listed(session, config.binddn)
        check_not_own(replace(config, binddn=own), replace(account, dn=await _as_listed(session, dn)))
    return dn


async def _as_listed(session: Session, dn: str) -> str:
    """Return a DN as the directory spells it, such as "cn=…" for "commonName=…"; unchanged if a search does not find it."""
    with suppress(DirectoryRejection):
        if found := await session.read(lambda it: it.search(dn, "(objectClass=*)", scope="base")):
            return found[0].dn
    return dn


async def run_password_task(ctx: MountContext, task: str) -> None:
    """Change a password that is due, or finish an interrupted change."""
    if account := ctx.storage.get(f"account/{task.removeprefix(TASK)}", Account):
        await AccountRotation(account).run_task(ctx)


class AccountRotation(EntryRotation):
    """One rotation of an account's password. `dn` is the result of `find_dn`, if the caller has it."""

    def __init__(self, account: Account, dn: str = "") -> None:
        name = account.static_role
        event = "ldap/rotate" if name else ""  # The rotation of a library's account emits no event.
        super().__init__(TASK + account.key, event, f"static-cred/{name}", metadata={"name": name}, target=TARGET)
        self._record = f"account/{account.key}"
        self._dn = dn

    @override
    def load(self, ctx: Context) -> Passwords:
        # A removed account has no passwords.
        account = ctx.storage.get(self._record, Account) or Account(username="", owner="")
        # If the mount has got a new address since the last rotation, the current password may be that of another server. An
        # empty password is not tried.
        has_moved = account.next_password and ROOT_ROTATION.has_moved(ctx, account.counted_ns)
        current = "" if has_moved else account.password
        return Passwords(current, account.next_password, account.doubt)

    @override
    def store_doubt(self, step: MountContext, doubt: Doubt) -> None:
        step.storage.put(self._record, replace(self._stored(step), doubt=doubt))

    @override
    def generate(self, step: MountContext) -> str:
        return new_password(step, configured(step), self._stored(step).password_policy)

    @override
    def store_next(self, step: MountContext, password: str) -> None:
        account = self._stored(step)
        # Earlier releases did not set `is_requested` for a new account.
        is_requested = account.is_requested or account.is_incomplete
        step.storage.put(self._record, replace(account, next_password=password, is_requested=is_requested))

    @override
    def commit(self, step: MountContext) -> None:
        account = self._stored(step)
        rotated = replace(
            account,
            password=account.next_password,
            last_password=account.password,
            next_password="",
            is_requested=False,
            loan=None if account.is_requested else account.loan,
            counted_ns=step.now_ns,
            rotated_ns=step.wall_ns,
        )
        step.storage.put(self._record, rotated)

    @override
    def due_ns(self, ctx: Context) -> int | None:
        account = ctx.storage.get(self._record, Account)
        if account is None:
            return None
        if account.is_requested:
            return ctx.now_ns
        return account.due_ns or None

    @override
    def schedule(self, step: MountContext) -> None:
        account = step.storage.get(self._record, Account)
        if account is not None and account.is_requested:
            # The request itself makes the first attempt. So the task runs a few seconds later, not at once as `due_ns` says.
            self.resume_later(step)
        else:
            super().schedule(step)

    @override
    async def prepare(self, ctx: MountContext) -> None:
        await self.user(ctx)  # This finds the DN, and keeps it for the later steps.

    @override
    def settings(self, ctx: Context) -> DirectorySettings:
        return configured(ctx).settings(ctx.now_ns)

    @override
    async def user(self, ctx: MountContext) -> str:
        if not self._dn:
            async with engine_session(ctx) as session:
                self._dn = await find_dn(ctx, session, self._stored(ctx))
        return self._dn

    @override
    async def password_change(self, ctx: Context, session: Session, password: str) -> EntryChange:
        return configured(ctx).password_change(self._dn or await find_dn(ctx, session, self._stored(ctx)), password)

    def _stored(self, ctx: Context) -> Account:
        account = ctx.storage.get(self._record, Account)
        if account is None:
            raise InvalidRequest("the account was removed by another request meanwhile")
        return account


def _logins(storage: Storage, account: Account) -> list[Hashable]:
    """Return where an account's password is valid. A restore keeps the live password only if the snapshot agrees on that."""
    config = storage.get("config", Config) or Config()
    entry = account.dn or (config.userdn, config.userattr)
    # When a write last gave the mount another address and password. Earlier passwords may belong to another server.
    moved_ns = schedule_in(storage, "config").moved_ns
    return [(url, moved_ns, entry, account.owner) for url in config.servers]


def _merged(live: Account, restored: Account) -> Account:
    """Return the account after a restore: the live passwords, with the settings from the snapshot.

    A loan that the snapshot lacks loses its lease, so the account is checked in.
    """
    loses_loan = live.loan is not None and live.loan != restored.loan
    is_requested = live.is_requested or loses_loan
    return replace(
        live,
        is_requested=is_requested,
        period_seconds=restored.period_seconds,
        password_policy=restored.password_policy,
    )


# A restore does not set the directory back, so the snapshot's password may no longer work. This tells the restore how to keep
# the live one (`sdk/engine/restores.py`).
ROTATED_ACCOUNT: Final = Rotated(
    logins=_logins,
    merge=_merged,
    # This task runs after the restore, and finishes an interrupted change.
    tasks=lambda key, _account: [TASK + key],
    # The values of work in progress. They tell whether the live record is newer if both have the same `rotated_ns`.
    unfinished=lambda account: (account.next_password, account.loan),
    # Tells which record is newer. It is in the cluster's time, unlike `Account.rotated_ns`, which is a date.
    rotated_ns=lambda account: account.counted_ns if account.password else 0,
)

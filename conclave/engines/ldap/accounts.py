"""Existing accounts of the directory whose passwords the engine changes: those of static roles and of libraries.

    settled    `password` is the valid one
    changing   `next_password` is stored, and the directory may have it; a scheduled task sets it again
    settled    the directory has it

So a password is never lost, whichever node dies. A password that the directory rejects (its own rules) is replaced by another
before the next attempt. Each account belongs to one static role or one library.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from conclave.engines.ldap.calls import TARGET, call_directory
from conclave.engines.ldap.config import RESUME_SECONDS, Config, configured, new_password
from conclave.sdk import Context, InvalidRequest, MountContext, RequestError, Response, Step, Storage
from conclave.sdk.connectors.ldap_client import Directory
from conclave.sdk.connectors.locks import locked
from conclave.sdk.crypto import hash_text
from conclave.sdk.formats import NANOSECONDS

TASK: Final = "password/"


class Loan(Struct, frozen=True, array_like=True):
    """Who has borrowed an account of a library. New fields come last, with defaults."""

    id: str
    token: str  # a hash of it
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
        next_password: see above.
        is_returned: its loan ends with the pending change.
        period_seconds: of a static role: how long a password is valid.
        counted_ns: when that time began.
        rotated_ns: when the password was last changed; 0: never.
        password_policy: of a static role; empty: that of the configuration.
    """

    username: str
    owner: str
    dn: str = ""
    password: str = ""
    last_password: str = ""
    next_password: str = ""
    is_returned: bool = False
    loan: Loan | None = None
    period_seconds: int = 0
    counted_ns: int = 0
    rotated_ns: int = 0
    password_policy: str = ""

    def __repr__(self) -> str:
        return f"Account({self.username!r})"

    @property
    def key(self) -> str:
        """What it is found by."""
        return account_key(self.username)

    @property
    def static_role(self) -> str:
        """The name of its static role; empty if it belongs to a library."""
        kind, _, name = self.owner.partition("/")
        return name if kind == "static-role" else ""

    @property
    def due_ns(self) -> int:
        """When its password is to be changed; 0: when it is returned."""
        return self.counted_ns + self.period_seconds * NANOSECONDS if self.period_seconds else 0

    def needs_change(self, now_ns: int) -> bool:
        """Tell whether a change of its password is due, or not finished."""
        return bool(self.next_password) or 0 < self.due_ns <= now_ns

    @property
    def is_incomplete(self) -> bool:
        """Whether its first password has not been set."""
        return bool(self.next_password) and not self.counted_ns

    @property
    def is_available(self) -> bool:
        """Whether a library can lend it."""
        return self.loan is None and not self.next_password and bool(self.password)


def account_key(username: str) -> str:
    """Return what an account is found by."""
    return hash_text(username.casefold(), "ldap account")


def find(storage: Storage, username: str) -> Account | None:
    """Return an account that the engine manages."""
    return storage.get(f"account/{account_key(username)}", Account)


def save(ctx: MountContext, account: Account) -> None:
    """Store an account, and schedule the next rotation of its password."""
    ctx.storage.put(f"account/{account.key}", account)
    due_ns = ctx.now_ns + RESUME_SECONDS * NANOSECONDS if account.next_password else account.due_ns
    if due_ns:
        ctx.schedule(TASK + account.key, due_ns, target=TARGET)
    else:
        ctx.unschedule(TASK + account.key)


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
    if found is not None and not (found.is_incomplete and found.owner == owner):
        raise InvalidRequest(f'"{username}" is already managed by the secrets engine')


async def change_passwords(
    ctx: MountContext,
    usernames: Sequence[str],
    *,
    prepare: Callable[[MountContext], object] | None = None,
    give_up: Callable[[MountContext], Response] | None = None,
    only_if_due: bool = False,
) -> Callable[[MountContext], None]:
    """Give accounts new passwords, and return the function that records this in the last step.

    Args:
        ctx: of the request or the task.
        usernames: of accounts that are managed when `prepare` has run.
        prepare: changes more in the step that stores the new passwords.
        give_up: rolls that back after a failure if the valid passwords are known; without it, a task continues.
        only_if_due: for the task, which may have waited for a request that has changed the password.

    Raises:
        RequestError: the directory rejects, or cannot be reached.
    """

    def write_down(step: MountContext) -> tuple[Config, list[Account]]:
        if prepare is not None:
            prepare(step)
        config = configured(step)
        found = [account for name in usernames if (account := find(step.storage, name)) is not None]
        begun = [
            replace(account, next_password=account.next_password or new_password(step, config, account.password_policy))
            for account in found
            if not only_if_due or account.needs_change(step.now_ns)
        ]
        for account in begun:
            save(step, account)
        return config, begun

    async with locked(ctx, map(account_key, usernames)):
        config, accounts = await ctx.atomically(write_down)
        for name in filter(None, (account.static_role for account in accounts)):
            ctx.emit_on_failure("ldap/rotate-fail", f"static-cred/{name}", name=name)
        begun: list[Account] = []
        changed: list[Account] = []

        def change(directory: Directory) -> None:
            for account in accounts:
                dn = account.dn or config.find_user(directory, account.username)
                begun.append(account)
                config.set_password(directory, dn, account.next_password)
                changed.append(account)

        try:
            if accounts:
                secrets = [account.next_password for account in accounts]
                await call_directory(ctx, config.settings(ctx.now_ns), change, secrets=secrets)
        except RequestError as error:
            done = list(changed)
            is_rejected = isinstance(error, InvalidRequest)
            if give_up is not None and (is_rejected or len(begun) == len(done)):
                await ctx.atomically(give_up)
            else:
                rejected = accounts[len(done) : len(done) + 1] if is_rejected else []
                await ctx.atomically(lambda step: _after_failure(step, done, rejected))
            raise
    return lambda step: _commit_passwords(step, accounts)


def _after_failure(ctx: MountContext, done: Sequence[Account], rejected: Sequence[Account]) -> None:
    """Keep what was done, and let the next attempt use another password: it may be this one that the directory rejects."""
    _commit_passwords(ctx, done)
    for account in rejected:
        current = find(ctx.storage, account.username)
        if current is not None and current.next_password == account.next_password:
            save(ctx, replace(current, next_password=new_password(ctx, configured(ctx), current.password_policy)))


def _commit_passwords(ctx: MountContext, accounts: Iterable[Account]) -> None:
    """Record that the directory has the new passwords."""
    for account in accounts:
        current = find(ctx.storage, account.username)
        if current is None:  # it is no longer managed
            continue
        if current.next_password == account.next_password:
            current = replace(
                current,
                password=account.next_password,
                last_password=current.password,
                next_password="",
                is_returned=False,
                loan=None if current.is_returned else current.loan,
                counted_ns=ctx.now_ns,
                rotated_ns=ctx.wall_ns,
            )
            if name := current.static_role:
                ctx.emit("ldap/rotate", f"static-cred/{name}", name=name)
        save(ctx, current)


async def run_password_task(ctx: MountContext, task: str) -> Step:
    """Change a password that is due, or resume a rotation that a failed leader began."""
    path = f"account/{task.removeprefix(TASK)}"
    account = ctx.storage.get(path, Account)
    settle = None
    if account is not None and account.needs_change(ctx.now_ns):
        settle = await change_passwords(ctx, [account.username], only_if_due=True)

    def finish(step: MountContext) -> Response:
        if settle is not None:
            settle(step)
        current = step.storage.get(path, Account)
        if current is not None:
            save(step, current)  # schedules the next rotation
        return Response()

    return finish

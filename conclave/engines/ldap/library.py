"""Libraries: sets of existing LDAP accounts, each of which is lent to one borrower at a time.

A *check-out* gives a client an account's password, and starts a *loan* with a lease. The loan ends at *check-in*, or when its
lease is revoked. Either way the account gets a new password before anybody else can borrow it.

A library's record names its accounts. Each account has its own record, with its password and its loan; `accounts.py` has
those, and the steps of a change of password. The account with which the engine itself logs in (`is_own`) is never lent.
"""

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.engines.ldap.accounts import (
    Account,
    AccountRotation,
    Loan,
    adopt,
    check_free,
    find,
    find_dn,
    forget,
    is_own,
    is_unchanged,
    locked_accounts,
    save,
)
from conclave.engines.ldap.config import configured, engine_session
from conclave.engines.ldap.names import UserName, checked
from conclave.providers.ldap.sessions import TARGET
from conclave.sdk import (
    Collection,
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Later,
    Lease,
    MountContext,
    Page,
    RequestError,
    Response,
    hints,
    keeps_omitted,
    list_names,
    normalized,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.locks import locked
from conclave.sdk.crypto import hash_text
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.formats import Seconds
from conclave.sdk.root_credentials.own_account import own_account_error
from conclave.sdk.rotation import UNVERIFIED, Doubt

DAY_SECONDS: Final = 86_400
ACCOUNTS_MAX: Final = 200
"""The most accounts of a library: all of them get new passwords in one request."""
REPORTED_LIBRARIES: Final = roles_in("library/")


class Library(Struct, frozen=True, array_like=True):
    """A library, as it is stored. New fields come last, with defaults."""

    service_account_names: list[str]
    ttl: int = DAY_SECONDS
    max_ttl: int = DAY_SECONDS
    disable_check_in_enforcement: bool = False


LIBRARIES: Final = Collection("library/{name...}", "library", Library, checked)


class LibraryLease(Struct, frozen=True, array_like=True, tag="lent"):
    """The data of a lease. New fields come last, with defaults."""

    library: str
    username: str
    loan: str  # the `Loan.id`; it tells this loan from a later one of the same account


@keeps_omitted
class WriteLibrary(Struct):
    """The fields of a library; those that are not sent stay as they are."""

    service_account_names: Annotated[
        list[UserName] | None,
        Meta(description="Required for a new library. The accounts that can be checked out."),
        normalized(str.casefold),
    ] = None
    ttl: Annotated[
        Seconds | None, Meta(description="Lifetime of a check-out; `24h` by default. 0: the mount's default.")
    ] = None
    max_ttl: Annotated[
        Seconds | None, Meta(description="Maximum lifetime with renewals; `24h` by default. 0: the mount's maximum.")
    ] = None
    disable_check_in_enforcement: Annotated[
        bool | None, Meta(description="Whether anybody may check in what others have borrowed.")
    ] = None


class CheckOut(Struct):
    ttl: Annotated[
        Seconds | None,
        Meta(description="Lifetime of the check-out; the library's `ttl` is the default and the maximum."),
    ] = None


class CheckIn(Struct):
    service_account_names: Annotated[
        list[UserName],
        Meta(description="The accounts to check in; required if several are checked out."),
        normalized(str.casefold),
    ] = []


class LibraryOperations(Engine):
    """Libraries, check-out and check-in."""

    @operation("library/manage/{name...}/check-in", update=CheckIn)
    @hints(title="Force a check-in", belongs_to="library", destroys="The borrowers' passwords stop working.")
    async def force_check_in(self, ctx: MountContext, name: str, body: CheckIn) -> Response:
        """Check in accounts that anybody has borrowed."""
        return await _check_in(ctx, checked(name), body.service_account_names, is_forced=True)

    @operation("library/{name...}/check-in", update=CheckIn)
    async def check_in(self, ctx: MountContext, name: str, body: CheckIn) -> Response:
        """Check in accounts that the caller has borrowed."""
        return await _check_in(ctx, checked(name), body.service_account_names, is_forced=False)

    @operation("library/{name...}/check-out", update=CheckOut)
    def check_out(self, ctx: MountContext, name: str, body: CheckOut) -> Response:
        """Check out an account."""
        name = checked(name)
        library = _library(ctx, name)
        ctx.note_use(REPORTED_LIBRARIES, name)
        assert ctx.token is not None, "the path takes a token"
        refusal = InvalidRequest("No service accounts available for check-out.")
        for username in library.service_account_names:
            account = find(ctx.storage, username)
            if is_own(ctx, account):
                refusal = own_account_error("service_account_names")
                continue
            if account is None or not account.is_available:
                continue
            if account.doubt:  # The directory has denied a login with this password.
                ctx.warn(UNVERIFIED)
            loan = Loan(ctx.random(16).hex(), _borrower(ctx), ctx.token.entity_id)
            save(ctx, replace(account, loan=loan))
            # The shorter lifetime applies. 0 or None means unset; if both are unset, the lease gets the mount's default.
            ttl = library.ttl if body.ttl is None else min(filter(None, (body.ttl, library.ttl)), default=0)
            leased = LibraryLease(name, username, loan.id)
            lease = ctx.lease(leased, ttl_seconds=ttl, max_ttl_seconds=library.max_ttl, target=TARGET)
            return Response({"password": account.password, "service_account_name": username}, lease=lease)
        raise refusal

    @operation("library/{name...}/status", read=True)
    @hints(is_viewable=True)
    def status(self, ctx: Context, name: str) -> Response:
        """Tell which accounts are available, and who has the others."""
        names = _library(ctx, checked(name)).service_account_names
        return Response({name: _status(find(ctx.storage, name)) for name in sorted(names)})

    @operation("library/{name...}", update=WriteLibrary)
    async def write_library(self, ctx: MountContext, name: str, body: WriteLibrary) -> Response:
        """Create or change a library: a set of accounts that clients can borrow. Added accounts get new passwords."""
        name = checked(name)
        configured(ctx)  # It raises if the mount has no configuration.
        async with locked(ctx, [LIBRARIES.path(name)], "the library"):
            # New accounts need new passwords, and so calls to the directory. Any other change is one step in storage.
            if _added(ctx, name, body):
                before = LIBRARIES.get(ctx, name) or Library([])
                async with locked_accounts(ctx, [*before.service_account_names, *(body.service_account_names or ())]):
                    await _take_over(ctx, name, body)
            else:
                await ctx.atomically(lambda step: _write(step, name, body, []))
        return Response()

    @operation("library/{name...}", read=True)
    def read_library(self, ctx: Context, name: str) -> Response:
        """Return a library."""
        library = or_not_found(LIBRARIES.get(ctx, name))
        return Response(
            {
                "disable_check_in_enforcement": library.disable_check_in_enforcement,
                "max_ttl": library.max_ttl,
                "service_account_names": library.service_account_names,
                "ttl": library.ttl,
            }
        )

    @operation("library/{name...}", delete=True)
    def delete_library(self, ctx: MountContext, name: str) -> Response:
        """Delete a library, unless an account is checked out."""
        path = LIBRARIES.path(name)
        library = ctx.storage.get(path, Library)
        if library is not None:
            _release(ctx, library.service_account_names)
            ctx.storage.delete(path)
        return Response()

    list_libraries = LIBRARIES.lister("List the libraries.", title="Library sets")

    @operation("library/{path...}", list=Page)
    def list_libraries_below(self, ctx: Context, path: str, body: Page) -> Response | Later:
        """List the libraries below a path."""
        return list_names(ctx.storage, f"library/{path.lower()}", body)


async def revoke_loan(ctx: MountContext, leased: LibraryLease) -> None:
    """Check in an account whose lease is being revoked, if it is still borrowed."""
    account = find(ctx.storage, leased.username)
    if account is not None and account.loan is not None and account.loan.id == leased.loan:
        await _take_back(ctx, [account])


def renewed_loan(ctx: MountContext, lease: HeldLease, leased: LibraryLease) -> Lease:
    """Return the lease, renewed by the library's current settings."""
    library = _library(ctx, leased.library)
    account = find(ctx.storage, leased.username)
    if account is None or account.loan is None or account.loan.id != leased.loan:
        raise InvalidRequest(f"{leased.username} is already checked in, please call check-out to regain it")
    return ctx.renewed(lease, ttl_seconds=library.ttl, max_ttl_seconds=library.max_ttl)


def _library(ctx: Context, name: str) -> Library:
    library = ctx.storage.get(f"library/{name}", Library)
    if library is None:
        raise InvalidRequest(f'"{name}" doesn\'t exist')
    return library


def _borrower(ctx: Context) -> str:
    """Return the hash of the caller's token that a loan stores."""
    return hash_text(ctx.mount.uuid + ctx.request.token, "ldap borrower")


def _status(account: Account | None) -> dict[str, str | bool]:
    if account is None or account.loan is None:
        return {"available": account is not None and account.is_available}
    loan = account.loan
    # A token can have an id that its creator chose, and a reader could test guesses of that id against the stored hash. So
    # the hash is hashed again with the loan's id, which is secret. An imported loan, which has an accessor, has Vault's hash,
    # and that has a salt already.
    token = loan.token
    if token and not loan.accessor:
        token = hash_text(loan.id + token, "ldap borrower")
    borrower = {"borrower_client_token": token, "borrower_entity_id": loan.entity_id}
    return {"available": False} | {name: value for name, value in borrower.items() if value}


# -- giving back --


async def _check_in(ctx: MountContext, name: str, usernames: Sequence[str], *, is_forced: bool) -> Response:
    library = _library(ctx, name)
    allows_any_caller = is_forced or library.disable_check_in_enforcement
    borrowed = _borrowed(ctx, name, library, usernames)
    returnable = [account for account in borrowed if allows_any_caller or _is_borrower(ctx, account)]
    # Without names, the caller's only loan is meant, and the loans of others are ignored. Named accounts must all be
    # returnable, unless they are not checked out.
    if not usernames and len(returnable) > 1:
        raise InvalidRequest(
            "when multiple service accounts are checked out, the 'service_account_names' to check in must be provided"
        )
    others = [account for account in borrowed if account not in returnable]
    if usernames and others:
        raise InvalidRequest(
            f"\"{others[0].username}\" can't be checked in because it wasn't checked out by the caller"
        )
    if returnable:
        await _take_back(ctx, returnable)
    return Response({"check_ins": [account.username for account in returnable]})


def _borrowed(ctx: Context, name: str, library: Library, usernames: Sequence[str]) -> list[Account]:
    """Return the named accounts that are checked out. Without names, consider the whole library."""
    for username in usernames:
        if username not in library.service_account_names:
            raise InvalidRequest(f'"{username}" does not belong to the library "{name}"')
    found = [find(ctx.storage, each) for each in dict.fromkeys(usernames or library.service_account_names)]
    return [account for account in found if account is not None and account.loan is not None]


def _is_borrower(ctx: Context, account: Account) -> bool:
    loan = account.loan
    token = ctx.token
    if loan is None or token is None:
        return False
    if loan.token == _borrower(ctx):
        return True
    if token.entity_id and loan.entity_id == token.entity_id:
        return True
    # Only an imported loan has an accessor. Its `token` is Vault's hash, which `_borrower` does not compute.
    return bool(token.accessor) and loan.accessor == token.accessor


async def _take_back(ctx: MountContext, accounts: Sequence[Account]) -> None:
    """End these loans, unless another request has done so meanwhile.

    The new password ends a loan. If setting it fails, the account stays `is_requested`, and a background task retries.
    """

    def mark(step: MountContext) -> list[Account]:
        """Request a new password for each account that still has the same loan, and return these accounts."""
        lent = []
        for account in accounts:
            stored = find(step.storage, account.username)
            if stored is not None and stored.loan == account.loan:
                lent.append(stored)
        for account in lent:
            save(step, replace(account, is_requested=True))
        return lent

    async with locked_accounts(ctx, [account.username for account in accounts]):
        for account in await ctx.atomically(mark):
            await AccountRotation(account).rotate_locked(ctx)


# -- changing a library --


async def _take_over(ctx: MountContext, name: str, body: WriteLibrary) -> None:
    """Write a library with new accounts. Once one of them may have a new password, a failure does not undo the write."""
    path = LIBRARIES.path(name)
    added = _added(ctx, name, body)
    accounts = [Account(each, path) for each in added]
    # All accounts are looked up first, so that a misspelled name fails before any password has changed.
    async with engine_session(ctx) as session:
        rotations = [AccountRotation(each, await find_dn(ctx, session, each)) for each in accounts]
    # For `restore`: the library before the write, and the records of accounts that the write deletes or overwrites.
    before, former_accounts = await ctx.atomically(
        lambda step: (LIBRARIES.get(step, name), _write(step, name, body, added))
    )

    def restore(step: MountContext) -> None:
        """Undo the write of the library. The caller has checked that no password has changed."""
        if not step.storage.exists(path):
            return
        for username in added:
            forget(step, username)
        for account in former_accounts:
            save(step, account)
        if before is None:
            step.storage.delete(path)
        else:
            step.storage.put(path, before)

    try:
        for rotation in rotations:
            await rotation.rotate_locked(ctx)
    except RequestError as error:
        if not all(is_unchanged(ctx.storage, each) for each in added):
            raise type(error)(f"{error}; the library is stored, and retries continue in the background") from None
        await ctx.atomically(restore)
        raise


def _changed(before: Library | None, body: WriteLibrary) -> Library:
    """Return a library with new fields.

    Raises:
        InvalidRequest: they do not fit.
    """
    names = body.service_account_names
    if before is None and not names:
        raise InvalidRequest('"service_account_names" must be provided')
    sent = {
        "service_account_names": None if names is None else list({each.casefold(): each for each in names}.values()),
        "ttl": body.ttl,
        "max_ttl": body.max_ttl,
        "disable_check_in_enforcement": body.disable_check_in_enforcement,
    }
    library = replace(before or Library([]), **{name: value for name, value in sent.items() if value is not None})
    names = library.service_account_names
    if not names:
        raise InvalidRequest("at least one service account must be configured")
    if not all(each.strip() for each in names):
        raise InvalidRequest("service account name must not be empty")
    if len(names) > ACCOUNTS_MAX:
        raise InvalidRequest(f"a library can have {ACCOUNTS_MAX} accounts at the most")
    if 0 < library.max_ttl < library.ttl:
        raise InvalidRequest(f"max_ttl ({library.max_ttl} seconds) may not be less than ttl ({library.ttl} seconds)")
    return library


def _added(ctx: Context, name: str, body: WriteLibrary) -> list[str]:
    """Return the accounts that a change adds, or that an interrupted change has left without a password."""
    library = _changed(LIBRARIES.get(ctx, name), body)
    found = {each: find(ctx.storage, each) for each in library.service_account_names}
    # `is_incomplete` means that the first password was never set. An account of another library or of a static role is
    # listed only so that `check_free` rejects it.
    added = [each for each, it in found.items() if it is None or it.is_incomplete or it.owner != f"library/{name}"]
    for each in added:
        check_free(ctx, each, f"library/{name}")
    return added


def _write(ctx: MountContext, name: str, body: WriteLibrary, added: Sequence[str]) -> list[Account]:
    """Change a library, and return the accounts that it releases or replaces."""
    if _added(ctx, name, body) != added:
        raise InvalidRequest("the library was changed by another request meanwhile")
    before = ctx.storage.get(f"library/{name}", Library)
    library = _changed(before, body)
    if any(is_own(ctx, find(ctx.storage, each)) for each in library.service_account_names):
        raise own_account_error("service_account_names")
    folded_names = {each.casefold() for each in library.service_account_names}
    former_names = [] if before is None else before.service_account_names
    released = _release(ctx, [each for each in former_names if each.casefold() not in folded_names])
    replaced = _stored_accounts(ctx, added)
    for username in added:
        adopt(ctx, Account(username, f"library/{name}", is_requested=True))
    # An account has a `doubt` if the directory has denied a login with its password. Rotations then try no further login,
    # which could lock the account. `UNTRIED` lets the next rotation try again.
    for username in folded_names:
        account = find(ctx.storage, username)
        if account is not None and account.doubt:
            save(ctx, replace(account, doubt=Doubt.UNTRIED))
    ctx.storage.put(f"library/{name}", library)
    return released + replaced


def _stored_accounts(ctx: Context, usernames: Sequence[str]) -> list[Account]:
    found = [find(ctx.storage, username) for username in usernames]
    return [account for account in found if account is not None]


def _release(ctx: MountContext, usernames: Sequence[str]) -> list[Account]:
    # This deletes the records of accounts that leave a library, and returns them.
    accounts = _stored_accounts(ctx, usernames)
    for account in accounts:
        if account.loan is not None:
            raise InvalidRequest(f'"{account.username}" can\'t be deleted because it is currently checked out')
    for account in accounts:
        forget(ctx, account.username)
    return accounts

"""Libraries: accounts that are lent to one borrower at a time.

A loan ends at check-in, or when its lease is revoked. Either way the account gets a new password before anybody else
can borrow it.
"""

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.engines.ldap.accounts import Account, Loan, change_passwords, check_free, find, forget, save
from conclave.engines.ldap.calls import TARGET
from conclave.engines.ldap.config import configured
from conclave.engines.ldap.names import UserName, checked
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
    Response,
    Step,
    hints,
    keeps_omitted,
    list_names,
    operation,
    or_not_found,
)
from conclave.sdk.crypto import hash_text
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.formats import Seconds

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
    loan: str


@keeps_omitted
class WriteLibrary(Struct):
    """The fields of a library; those that are not sent stay as they are."""

    service_account_names: Annotated[list[UserName] | None, Meta(description="The users that can be borrowed.")] = None
    ttl: Annotated[Seconds | None, Meta(description="How long a loan lasts; 24 hours by default.")] = None
    max_ttl: Annotated[Seconds | None, Meta(description="How long renewals can keep it; 24 hours by default.")] = None
    disable_check_in_enforcement: Annotated[
        bool | None, Meta(description="Whether anybody may check in what others have borrowed.")
    ] = None


class CheckOut(Struct):
    ttl: Annotated[Seconds | None, Meta(description="How long the loan lasts, if shorter than the library says.")] = (
        None
    )


class CheckIn(Struct):
    service_account_names: Annotated[
        list[UserName], Meta(description="The users to check in; not needed for a single one.")
    ] = []


class LibraryOperations(Engine):
    """Libraries, check-out and check-in."""

    @operation("library/manage/{name...}/check-in", update=CheckIn)
    @hints(title="Force a check-in", belongs_to="library", destroys="The borrowers' passwords stop working.")
    async def force_check_in(self, ctx: MountContext, name: str, body: CheckIn) -> Step:
        """Check in accounts that anybody has borrowed."""
        return await _check_in(ctx, checked(name), body.service_account_names, is_forced=True)

    @operation("library/{name...}/check-in", update=CheckIn)
    async def check_in(self, ctx: MountContext, name: str, body: CheckIn) -> Step:
        """Check in accounts that the caller has borrowed."""
        return await _check_in(ctx, checked(name), body.service_account_names, is_forced=False)

    @operation("library/{name...}/check-out", update=CheckOut)
    def check_out(self, ctx: MountContext, name: str, body: CheckOut) -> Response:
        """Check out an account."""
        name = checked(name)
        library = _library(ctx, name)
        ctx.note_use(REPORTED_LIBRARIES, name)
        assert ctx.token is not None, "the path takes a token"
        for username in library.service_account_names:
            account = find(ctx.storage, username)
            if account is None or not account.is_available:
                continue
            loan = Loan(ctx.random(16).hex(), _borrower(ctx), ctx.token.entity_id)
            save(ctx, replace(account, loan=loan))
            ttl = library.ttl if body.ttl is None else min(filter(None, (body.ttl, library.ttl)), default=0)
            leased = LibraryLease(name, username, loan.id)
            lease = ctx.lease(leased, ttl_seconds=ttl, max_ttl_seconds=library.max_ttl, target=TARGET)
            return Response({"password": account.password, "service_account_name": username}, lease=lease)
        raise InvalidRequest("No service accounts available for check-out.")

    @operation("library/{name...}/status", read=True)
    @hints(is_viewable=True)
    def status(self, ctx: Context, name: str) -> Response:
        """Tell which accounts are available, and who has the others."""
        names = _library(ctx, checked(name)).service_account_names
        return Response({name: _status(find(ctx.storage, name)) for name in sorted(names)})

    @operation("library/{name...}", update=WriteLibrary)
    async def write_library(self, ctx: MountContext, name: str, body: WriteLibrary) -> Step:
        """Create or change a library. New accounts get new passwords."""
        name = checked(name)
        configured(ctx)
        before = ctx.storage.get(f"library/{name}", Library)
        added = _added(ctx, name, body)
        let_go: list[Account] = []

        def write(step: MountContext) -> Response:
            let_go.extend(_write(step, name, body, added))
            return Response()

        def restore(step: MountContext) -> Response:
            for username in added:
                forget(step, username)
            for account in let_go:
                save(step, account)
            if before is None:
                step.storage.delete(f"library/{name}")
            else:
                step.storage.put(f"library/{name}", before)
            return Response()

        if not added:
            return write
        settle = await change_passwords(ctx, added, prepare=write, give_up=restore)

        def finish(step: MountContext) -> Response:
            settle(step)
            return Response()

        return finish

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
        """Delete a library of which nothing is borrowed."""
        path = LIBRARIES.path(name)
        library = ctx.storage.get(path, Library)
        if library is not None:
            _release(ctx, library.service_account_names)
            ctx.storage.delete(path)
        return Response()

    list_libraries = LIBRARIES.lister("List the libraries.", title="Library sets")

    @operation("library/{path...}", list=Page)
    def list_libraries_below(self, ctx: Context, path: str, body: Page) -> Response | Later:
        """List the libraries in a directory."""
        return list_names(ctx.storage, f"library/{path.lower()}", body)


async def revoke_loan(ctx: MountContext, leased: LibraryLease) -> Step | None:
    """Check in an account whose lease is being revoked, if it is still borrowed."""
    account = find(ctx.storage, leased.username)
    if account is None or account.loan is None or account.loan.id != leased.loan:
        return None
    return await _take_back(ctx, [account], Response())


def renewed_loan(ctx: MountContext, lease: HeldLease, leased: LibraryLease) -> Lease:
    """Return the lease, renewed by the library's current settings."""
    library, account = _library(ctx, leased.library), find(ctx.storage, leased.username)
    if account is None or account.loan is None or account.loan.id != leased.loan:
        raise InvalidRequest(f"{leased.username} is already checked in, please call check-out to regain it")
    return ctx.renewed(lease, ttl_seconds=library.ttl, max_ttl_seconds=library.max_ttl)


def _library(ctx: Context, name: str) -> Library:
    library = ctx.storage.get(f"library/{name}", Library)
    if library is None:
        raise InvalidRequest(f'"{name}" doesn\'t exist')
    return library


def _borrower(ctx: Context) -> str:
    return hash_text(ctx.mount.uuid + ctx.request.token, "ldap borrower")


def _status(account: Account | None) -> dict[str, str | bool]:
    if account is None or account.loan is None:
        return {"available": account is not None and account.is_available}
    borrower = {"borrower_client_token": account.loan.token, "borrower_entity_id": account.loan.entity_id}
    return {"available": False} | {name: value for name, value in borrower.items() if value}


# -- giving back --


async def _check_in(ctx: MountContext, name: str, usernames: Sequence[str], *, is_forced: bool) -> Step:
    library = _library(ctx, name)
    is_open = is_forced or library.disable_check_in_enforcement
    if unknown := [each for each in usernames if each not in library.service_account_names]:
        raise InvalidRequest(f'"{unknown[0]}" does not belong to the library "{name}"')
    found = [find(ctx.storage, each) for each in dict.fromkeys(usernames or library.service_account_names)]
    borrowed = [account for account in found if account is not None and account.loan is not None]
    own = [account for account in borrowed if is_open or _is_borrower(ctx, account)]
    if not usernames and len(own) > 1:
        raise InvalidRequest(
            "when multiple service accounts are checked out, the 'service_account_names' to check in must be provided"
        )
    if usernames and (others := [account for account in borrowed if account not in own]):
        raise InvalidRequest(
            f"\"{others[0].username}\" can't be checked in because it wasn't checked out by the caller"
        )
    response = Response({"check_ins": [account.username for account in own]})
    return await _take_back(ctx, own, response) if own else lambda _: response


def _is_borrower(ctx: Context, account: Account) -> bool:
    loan, token = account.loan, ctx.token
    if loan is None or token is None:
        return False
    return (
        loan.token == _borrower(ctx)
        or bool(token.entity_id and loan.entity_id == token.entity_id)
        or bool(token.accessor and loan.accessor == token.accessor)
    )


async def _take_back(ctx: MountContext, accounts: Sequence[Account], response: Response) -> Step:
    def mark(step: MountContext) -> None:
        for account in accounts:
            current = find(step.storage, account.username)
            if current is None or current.loan != account.loan:
                raise InvalidRequest(f'"{account.username}" was checked in by another request meanwhile')
            save(step, replace(current, is_returned=True))

    settle = await change_passwords(ctx, [account.username for account in accounts], prepare=mark)

    def finish(step: MountContext) -> Response:
        settle(step)
        return response

    return finish


# -- changing a library --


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
    """Return the accounts that a change adds."""
    before = ctx.storage.get(f"library/{name}", Library)
    has = set() if before is None else {each.casefold() for each in before.service_account_names}
    added = [each for each in _changed(before, body).service_account_names if each.casefold() not in has]
    for each in added:
        check_free(ctx, each, f"library/{name}")
    return added


def _write(ctx: MountContext, name: str, body: WriteLibrary, added: Sequence[str]) -> list[Account]:
    """Change a library, and return the accounts that it releases."""
    if _added(ctx, name, body) != added:
        raise InvalidRequest("the library was changed by another request meanwhile")
    before = ctx.storage.get(f"library/{name}", Library)
    library = _changed(before, body)
    keeps = {each.casefold() for each in library.service_account_names}
    dropped = [] if before is None else [each for each in before.service_account_names if each.casefold() not in keeps]
    let_go = _release(ctx, dropped)
    for each in added:
        save(ctx, Account(each, f"library/{name}"))
    ctx.storage.put(f"library/{name}", library)
    return let_go


def _release(ctx: MountContext, usernames: Sequence[str]) -> list[Account]:
    accounts = [account for each in usernames if (account := find(ctx.storage, each)) is not None]
    for account in accounts:
        if account.loan is not None:
            raise InvalidRequest(f'"{account.username}" can\'t be deleted because it is currently checked out')
    for account in accounts:
        forget(ctx, account.username)
    return accounts

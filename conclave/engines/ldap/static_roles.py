"""Static roles: existing accounts whose passwords the engine rotates and returns.

A role's record has only the user name. Its passwords and settings are in an `Account` (`accounts.py`).

Creating a role normally rotates the password at once. The role and its account are stored before that, so that a crash cannot
lose the new password. Until that first rotation is done, the account is *incomplete*, and reads treat the role as missing. If
the request is interrupted, a task finishes the rotation.

The engine's *own* account (`is_own`) is the one with which it logs in to the directory. No role may manage or show it.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.engines.ldap.accounts import (
    Account,
    AccountRotation,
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
from conclave.sdk import (
    PASSWORD_POLICY_NAME,
    Collection,
    Context,
    Engine,
    InternalError,
    InvalidRequest,
    Later,
    MountContext,
    Page,
    RequestError,
    Response,
    Step,
    common,
    hints,
    keeps_omitted,
    list_names,
    normalized,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.locks import locked
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.fields.password_policies import advise_if_missing
from conclave.sdk.fields.timing import PERIOD_SECONDS_MIN
from conclave.sdk.formats import NANOSECONDS, Seconds, rfc3339
from conclave.sdk.root_credentials.own_account import own_account_error
from conclave.sdk.rotation import UNVERIFIED, Doubt

DN_CHARACTERS_MAX: Final = 4_096
NEVER: Final = "0001-01-01T00:00:00Z"
"""How Vault writes a time that has not come."""
REPORTED_STATIC_ROLES: Final = roles_in("static-role/", is_lower_case=True)


class StaticRole(Struct, frozen=True, array_like=True):
    """A role, as it is stored; the rest is in its account. New fields come last, with defaults."""

    username: str


STATIC_ROLES: Final = Collection("static-role/{name...}", "static-role", StaticRole)


@common("username", "dn", "rotation_period")
@keeps_omitted
class WriteStaticRole(Struct):
    """The fields of a static role; those that are not sent stay as they are."""

    username: Annotated[
        UserName | None,
        Meta(description="Required for a new role. The user's name; cannot be changed."),
        normalized(str.casefold),
    ] = None
    dn: Annotated[
        Annotated[str, Meta(max_length=DN_CHARACTERS_MAX)] | None,
        Meta(
            description="The user's entry; it can only be emptied, not changed. Without it, the user is searched by name."
        ),
    ] = None
    rotation_period: Annotated[
        Seconds | None, Meta(description="Required for a new role. Time between rotations; at least 5 seconds.")
    ] = None
    skip_import_rotation: Annotated[
        bool | None,
        Meta(
            description="Only for a new role: do not rotate the password at once. By default, the mount's "
            "`skip_static_role_import_rotation` applies."
        ),
    ] = None
    password_policy: Annotated[
        str | None,
        Meta(description="The password policy; that of `config` by default."),
        PASSWORD_POLICY_NAME,
    ] = None


class StaticRoleOperations(Engine):
    @operation("static-role/{name...}", update=WriteStaticRole)
    async def write_static_role(self, ctx: MountContext, name: str, body: WriteStaticRole) -> Step:
        """Create a static role, which rotates the account's password, or change it."""
        name = checked(name)
        advise_if_missing(ctx, body.password_policy)
        async with locked(ctx, [STATIC_ROLES.path(name)], "the role"):
            if _account(ctx, name) is None:
                async with locked_accounts(ctx, [body.username or ""]):
                    if _account(ctx, name) is None:  # A task may have finished an interrupted creation meanwhile.
                        return await _take_over(ctx, name, body)
            return lambda step: _update(step, name, body)

    @operation("static-role/{name...}", read=True)
    def read_static_role(self, ctx: Context, name: str) -> Response:
        """Return a static role, without the password."""
        account = or_not_found(_account(ctx, checked(name)))
        data = {"dn": account.dn, "rotation_period": account.period_seconds, "username": account.username}
        if account.password_policy:
            data["password_policy"] = account.password_policy
        last_rotation = {"last_vault_rotation": rfc3339(account.rotated_ns)} if account.rotated_ns else {}
        return Response(last_rotation | data)

    @operation("static-role/{name...}", delete=True)
    def delete_static_role(self, ctx: MountContext, name: str) -> Response:
        """Delete a static role. Its account keeps its last password."""
        return _remove(ctx, checked(name))

    list_static_roles = STATIC_ROLES.lister("List the static roles.")

    @operation("static-role/{path...}", list=Page)
    def list_static_roles_below(self, ctx: Context, path: str, body: Page) -> Response | Later:
        """List the static roles below a path."""
        return list_names(ctx.storage, f"static-role/{path.lower()}", body)

    @operation("static-cred/{name...}", read=True)
    @hints(title="Show the credentials", belongs_to="static-role")
    def read_static_credentials(self, ctx: Context, name: str) -> Response | Later:
        """Return the current password of a static role, and how long it is valid."""
        name = checked(name)
        account = _required(ctx, name, "unknown role")
        ctx.note_use(REPORTED_STATIC_ROLES, name)
        # During a rotation, `read` waits until the valid password is known. So the callback reads the account again.
        return AccountRotation(account).read(ctx, lambda: _credentials(ctx, _required(ctx, name, "unknown role")))

    @operation("rotate-role/{name...}", update=True)
    @hints(
        title="Rotate the password", belongs_to="static-role", destroys="The account's current password stops working."
    )
    async def rotate_static_role(self, ctx: MountContext, name: str) -> Response:
        """Rotate the password of a static role now."""
        name = checked(name)
        account = _required(ctx, name, "role doesn't exist")
        rotation = AccountRotation(account)

        def request(step: MountContext) -> None:
            current = _required(step, name, "role doesn't exist")
            if current.key != account.key:
                raise InvalidRequest("the role was replaced by another request meanwhile")
            save(step, replace(current, is_requested=True))  # From now on, a task retries until the rotation is done.

        async with rotation.lock(ctx):
            await ctx.atomically(request)
            try:
                await rotation.rotate_locked(ctx)
            except RequestError as error:
                raise InternalError(
                    "unable to finish rotating credentials; retries will continue in the background but it is also "
                    f"safe to retry manually: {', '.join(error.messages)}"
                ) from None
        return Response()


async def _take_over(ctx: MountContext, name: str, body: WriteStaticRole) -> Step:
    """Create a role, and rotate its account's password unless that is skipped.

    If the rotation fails, the role is removed again, unless the directory may already have the new password.
    """
    account = _new_account(ctx, name, body)
    skips_rotation = configured(ctx).skip_static_role_import_rotation
    if body.skip_import_rotation is not None:
        skips_rotation = body.skip_import_rotation
    if skips_rotation:
        # Setting `counted_ns` starts the first rotation period, and makes the account complete.
        return lambda step: _create(step, name, replace(account, counted_ns=step.now_ns))
    # If this request fails from here on, even while it searches for the entry, the event of a failed rotation is emitted.
    AccountRotation(account).emit_on_failure(ctx)
    async with engine_session(ctx) as session:
        dn = await find_dn(ctx, session, account)
    # `is_requested` schedules the task that finishes the rotation if this request is interrupted.
    await ctx.atomically(lambda step: _create(step, name, replace(account, is_requested=True)))
    try:
        await AccountRotation(account, dn).rotate_locked(ctx)
    except RequestError:
        # `is_unchanged` is true only if no new password can have reached the directory.
        if is_unchanged(ctx.storage, account.username):
            await ctx.atomically(lambda step: _remove(step, name))
        raise
    return lambda _: Response()


def _credentials(ctx: Context, account: Account) -> Response:
    if is_own(ctx, account):
        raise own_account_error("username or dn")
    if account.doubt:  # The directory has denied a login with the password after a rotation.
        ctx.warn(UNVERIFIED)
    # The current period lasts from `counted_ns` to `due_ns`. `ttl` is the rest of it, and never more than a whole period.
    return Response(
        {
            "dn": account.dn,
            "last_password": account.last_password,
            "last_vault_rotation": rfc3339(account.rotated_ns) if account.rotated_ns else NEVER,
            "password": account.password,
            "rotation_period": account.period_seconds,
            "ttl": max(0, round((account.due_ns - max(ctx.now_ns, account.counted_ns)) / NANOSECONDS)),
            "username": account.username,
        }
    )


def _required(ctx: Context, name: str, problem: str) -> Account:
    account = _account(ctx, name)
    if account is None:
        raise InvalidRequest(f"{problem}: {name}")
    return account


def _account(ctx: Context, name: str) -> Account | None:
    """Return the account of a role; None if there is no role, or its creation was interrupted."""
    role = STATIC_ROLES.get(ctx, name)
    account = None if role is None else find(ctx.storage, role.username)
    return None if account is None or account.is_incomplete else account


def _new_account(ctx: Context, name: str, body: WriteStaticRole) -> Account:
    if body.username is None:
        raise InvalidRequest("username is a required field to manage a static account")
    if not body.username:
        raise InvalidRequest("username must not be empty")
    check_free(ctx, body.username, f"static-role/{name}")
    if body.rotation_period is None:
        raise InvalidRequest("rotation_period is required to create static accounts")
    _check_period(body.rotation_period)
    return Account(
        body.username,
        f"static-role/{name}",
        body.dn or "",
        period_seconds=body.rotation_period,
        password_policy=body.password_policy or "",
    )


def _check_period(seconds: int) -> None:
    if seconds < PERIOD_SECONDS_MIN:
        raise InvalidRequest(f"rotation_period must be {PERIOD_SECONDS_MIN} seconds or more")


def _create(ctx: MountContext, name: str, account: Account) -> Response:
    if _account(ctx, name) is not None:
        raise InvalidRequest("the role was created by another request meanwhile")
    check_free(ctx, account.username, account.owner)
    # A role that exists here is left from an interrupted creation. If that was for another user, its account can be
    # forgotten only if its password certainly has not changed.
    interrupted = STATIC_ROLES.get(ctx, name)
    if interrupted is not None and interrupted.username.casefold() != account.username.casefold():
        if not is_unchanged(ctx.storage, interrupted.username):
            raise InvalidRequest(f'the role is still being created for "{interrupted.username}"; delete it first')
        forget(ctx, interrupted.username)
    ctx.storage.put(STATIC_ROLES.path(name), StaticRole(account.username))
    # `adopt` stores the account. It keeps the unconfirmed password of an interrupted creation with the same `dn`.
    adopt(ctx, account)
    return Response()


def _update(ctx: MountContext, name: str, body: WriteStaticRole) -> Response:
    account = _account(ctx, name)
    if account is None:
        raise InvalidRequest("the role was deleted by another request meanwhile")
    if is_own(ctx, account):
        raise own_account_error("username or dn")
    if body.username == "":
        raise InvalidRequest("username must not be empty")
    if body.username not in {None, account.username}:
        raise InvalidRequest("cannot update static account username")
    if body.dn and body.dn != account.dn:
        raise InvalidRequest("cannot update static account distinguished name (dn)")
    if body.skip_import_rotation is not None:
        raise InvalidRequest("skip_import_rotation has no effect on updates")
    if body.rotation_period is not None:
        _check_period(body.rotation_period)
        account = replace(account, period_seconds=body.rotation_period)
    if body.password_policy is not None:
        account = replace(account, password_policy=body.password_policy)
    if body.dn is not None:
        account = replace(account, dn=body.dn)
    # Once the directory has denied a new password, rotations stop trying to log in, because that could lock the account.
    # A write lowers `DENIED` to `UNTRIED`, so the next rotation tries again.
    save(ctx, replace(account, doubt=min(account.doubt, Doubt.UNTRIED)))
    return Response()


def _remove(ctx: MountContext, name: str) -> Response:
    role = STATIC_ROLES.get(ctx, name)
    if role is not None:
        forget(ctx, role.username)
        ctx.storage.delete(STATIC_ROLES.path(name))
    return Response()

"""Static roles: an existing IAM user whose access key the engine rotates.

A user has at most two keys. A rotation deletes the one that is not current, and creates another, so the previous key stays
valid for one more period.

IAM may create a key that this engine never stores, because the response is lost or the leader dies. So an `Attempt` is stored
before the call, and a task later deletes such a key (`providers/aws/access_keys.py`). A task, and its lock, are named by the
storage path of their role or attempt.

No role may have the mount's *own* user, with which the mount itself logs in to AWS (`own_account.py`).
"""

from collections.abc import Iterator
from typing import Annotated, Any, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.engines.aws.config import client_of, configured
from conclave.engines.aws.own_account import is_own_user, store_own_user
from conclave.engines.aws.roles import TEXT_CHARACTERS_MAX
from conclave.providers.aws import AwsClient, AwsError, Key
from conclave.providers.aws.access_keys import (
    KEYS_MAX,
    RESUME_SECONDS,
    Intent,
    create_recorded,
    delete_key,
    delete_unrecorded,
    list_keys,
)
from conclave.providers.aws.root_key import TARGET
from conclave.sdk import (
    Collection,
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    NotFound,
    Response,
    Unavailable,
    common,
    hints,
    keeps_omitted,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.locks import is_postponed, latest, locked
from conclave.sdk.crypto import hash_text
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.risks import Risk
from conclave.sdk.formats import NANOSECONDS, Seconds, clean_value, rfc3339
from conclave.sdk.root_credentials.own_account import is_among, own_account_error, own_account_risk
from conclave.sdk.rotation import Rotation

_DIRECTORY: Final = "static-role"
PERIOD_SECONDS_MIN: Final = 60
PERIOD_SECONDS_MAX: Final = 100 * 365 * 24 * 3600
_ATTEMPTS: Final = "static-attempt/"
_OWNERS: Final = "static-user/"
_SUBJECT: Final = "the static role"
REPORTED_STATIC_ROLES: Final = roles_in(f"{_DIRECTORY}/", area="static-roles/")


class StaticRole(Struct, frozen=True, array_like=True):
    """A stored static role, with the names of `WriteStaticRole`. New fields go last, with defaults.

    Attributes:
        user_id: IAM's id of the user; another user with the same name has another id.
        previous_id: the id of the role's key before `key`; empty if there was none.
        due_ns: the time of the next rotation.
        is_deleting: whether its key may have been deleted. The key is not served, and the task finishes the deletion.
        rotated_ns: when `key` was created; 0 if it was imported, or an older version has written the record.
    """

    username: str = ""
    rotation_period: int = 0
    assume_role_arn: str = ""
    assume_role_session_name: str = ""
    external_id: str = ""
    user_id: str = ""
    key: Key | None = None
    previous_id: str = ""
    due_ns: int = 0
    is_deleting: bool = False
    rotated_ns: int = 0

    @property
    def owner_path(self) -> str:
        """The record with the name of the role that manages this user."""
        return _OWNERS + hash_text(self.user_id, "aws user")

    @property
    def attempt_path(self) -> str:
        return _ATTEMPTS + hash_text(self.user_id, "aws user")

    def acting(self, client: AwsClient) -> AwsClient:
        """Return the client for the user's account."""
        if not self.assume_role_arn:
            return client
        return client.assuming(self.assume_role_arn, self.external_id, self.assume_role_session_name or "conclave")


STATIC_ROLES: Final = Collection("static-roles/{name}", _DIRECTORY, StaticRole)


class Attempt(Struct, frozen=True, array_like=True):
    """An unfinished creation of a key. It belongs to the user, because its role may not exist yet."""

    role: StaticRole
    intent: Intent


@common("username", "rotation_period")
@keeps_omitted
class WriteStaticRole(Struct):
    """The fields of a static role; omitted ones stay unchanged."""

    username: Annotated[
        str | None, Meta(description="Required for a new role. An existing IAM user; cannot be changed.")
    ] = None
    rotation_period: Annotated[
        Seconds | None, Meta(description="Required for a new role. Time between rotations; at least a minute.")
    ] = None
    assume_role_arn: Annotated[
        str | None,
        Meta(description="An IAM role that the mount assumes for a user in another account."),
    ] = None
    assume_role_session_name: Annotated[
        str | None, Meta(description="The session name for `assume_role_arn`; empty: `conclave`.")
    ] = None
    external_id: Annotated[
        str | None, Meta(description="The external id that the trust policy of `assume_role_arn` requires.")
    ] = None


class StaticRoleOperations(Engine):
    """The operations below `static-roles/` and `static-creds/`."""

    @operation("static-roles/{name}", update=WriteStaticRole)
    async def write_static_role(self, ctx: MountContext, name: str, body: WriteStaticRole) -> Response:
        """Create or change a static role. A new role creates an access key; if the user has two, the older is deleted."""
        configured(ctx)
        async with _rotation(name).lock(ctx):
            # `latest` reads in a new step, so it sees what the previous holder of the lock has stored.
            role = _changed(await latest(ctx, STATIC_ROLES.path(name), StaticRole), body)
            role = replace(role, user_id=await _user_id(client_of(ctx), role))
            _check_not_own(ctx, role)
            if role.is_deleting:  # Finish the interrupted deletion, and then create the role anew.
                await _delete(ctx, name, role)
                role = replace(role, key=None, previous_id="", is_deleting=False)
            if role.key is None:
                await _rotate(ctx, name, role)
            else:
                # A shorter period may bring the next rotation forward, but a longer one does not postpone it.
                due_ns = min(role.due_ns, ctx.now_ns + role.rotation_period * NANOSECONDS)
                await ctx.atomically(lambda step: save(step, name, replace(role, due_ns=due_ns)))
        return Response(_described(name, role))

    @operation("static-roles/{name}", read=True)
    def read_static_role(self, ctx: Context, name: str) -> Response:
        """Return a static role."""
        role = or_not_found(STATIC_ROLES.get(ctx, name))
        return Response(_described(name, role))

    @operation("static-roles/{name}", delete=True)
    @hints(destroys="The role's access keys stop working.")
    async def delete_static_role(self, ctx: MountContext, name: str) -> Response:
        """Delete a static role and its keys; the IAM user stays."""
        async with _rotation(name).lock(ctx):
            if role := await latest(ctx, STATIC_ROLES.path(name), StaticRole):
                await _delete(ctx, name, role)
        return Response()

    list_static_roles = STATIC_ROLES.lister("List the static roles.")

    @operation("static-creds/{name}", read=True)
    @hints(title="Current key", belongs_to="static-roles", is_viewable=False)
    def read_static_credentials(self, ctx: Context, name: str) -> Response:
        """Return the current key of a static role, and the time of its next rotation."""
        role = STATIC_ROLES.get(ctx, name)
        if role is None or role.key is None:
            raise NotFound
        if role.is_deleting:
            raise Unavailable("the static role is being deleted, so its key may not be valid")
        _check_not_own(ctx, role)
        ctx.note_use(REPORTED_STATIC_ROLES, name)
        return Response(
            {
                "access_key": role.key.access_key,
                "expiration": rfc3339(ctx.to_wall(role.due_ns)),
                "secret_key": role.key.secret_key,
            }
        )


async def run_task(ctx: MountContext, path: str) -> None:
    """Rotate the key of the role at this path if it is due, or finish its deletion, or clean up after the attempt there."""
    if path.startswith(_ATTEMPTS):
        async with locked(ctx, [path], _SUBJECT):
            # A request that held the lock meanwhile may have stored a new attempt, and scheduled this task for later.
            if not await is_postponed(ctx, path):
                await _settle(ctx, path)
                await ctx.atomically(lambda step: _forget(step, path))
        return
    name = path.removeprefix(f"{_DIRECTORY}/")
    async with _rotation(name).lock(ctx):
        role = await latest(ctx, path, StaticRole)
        if role is None:
            return
        if role.is_deleting:
            await _delete(ctx, name, role)
        elif role.due_ns > ctx.now_ns:  # The rotation is not due, and `save` schedules the task for its time.
            await ctx.atomically(lambda step: save(step, name, role))
        else:
            _rotation(name).emit_on_failure(ctx)
            await _user_id(client_of(ctx), role)  # It raises if the user is gone, or was replaced.
            await _rotate(ctx, name, role)


def save(ctx: MountContext, name: str, role: StaticRole) -> None:
    """Store a role, and schedule its next rotation."""
    ctx.storage.put(STATIC_ROLES.path(name), role)
    ctx.storage.put(role.owner_path, name.encode())
    ctx.schedule(STATIC_ROLES.path(name), role.due_ns, target=TARGET)


def check_free(ctx: Context, name: str, role: StaticRole) -> None:
    """Reject a second role for a user: each would delete the other's key."""
    owner = ctx.storage.get(role.owner_path)
    if owner not in (None, name.encode()):
        raise InvalidRequest(f'the IAM user "{role.username}" already belongs to another static role')


def risks_of_static_role(ctx: Context, name: str) -> Iterator[Risk]:
    """Yield the risk of a static role that has the mount's user."""
    role = STATIC_ROLES.get(ctx, name)
    if role and _has_own_key(ctx, role):  # Its deletion would delete that key.
        yield own_account_risk({"access_key": "ACCESS_KEY", "secret_key": "SECRET_KEY"}, path="config/root")
    elif role and is_own_user(ctx, role.user_id):
        yield own_account_risk()


def _check_not_own(ctx: Context, role: StaticRole) -> None:
    if _has_own_key(ctx, role) or is_own_user(ctx, role.user_id):
        raise own_account_error("username")


def _has_own_key(ctx: Context, role: StaticRole) -> bool:
    return role.key is not None and is_among(configured(ctx).access_key, role.key.access_key, role.previous_id)


def _changed(before: StaticRole | None, body: WriteStaticRole) -> StaticRole:
    sent: dict[str, Any] = {
        name: value for name in body.__struct_fields__ if (value := getattr(body, name)) is not None
    }
    for name, value in sent.items():
        if isinstance(value, str) and len(value) > TEXT_CHARACTERS_MAX:
            raise InvalidRequest(f"{name} has more than {TEXT_CHARACTERS_MAX} characters")
    role = replace(before or StaticRole(), **sent)
    role = replace(role, username=clean_value(role.username))
    if not role.username:
        raise InvalidRequest('missing "username" parameter')
    if before is None and body.rotation_period is None:
        raise InvalidRequest('missing "rotation_period" parameter')
    if before is not None and role.username != before.username:
        raise InvalidRequest("the username of a static role cannot be changed; delete the role and create it again")
    if not PERIOD_SECONDS_MIN <= role.rotation_period <= PERIOD_SECONDS_MAX:
        raise InvalidRequest(
            f"role rotation period out of range: must be between {PERIOD_SECONDS_MIN} seconds and 100 years"
        )
    if (role.assume_role_session_name or role.external_id) and not role.assume_role_arn:
        raise InvalidRequest("assume_role_session_name and external_id need assume_role_arn")
    return role


def _described(name: str, role: StaticRole) -> dict[str, Any]:
    return {"id": role.user_id, "name": name} | {
        each: getattr(role, each) for each in WriteStaticRole.__struct_fields__
    }


async def _user_id(client: AwsClient, role: StaticRole) -> str:
    """Return the id of a role's user, after checking that it is still the same user."""
    try:
        user = await role.acting(client).iam("GetUser", {"UserName": role.username})
    except AwsError as error:
        raise InvalidRequest(f'unable to validate username "{role.username}": {error}') from None
    user_id = user.text("User/UserId")
    if role.user_id not in ("", user_id):
        raise InvalidRequest(f'the IAM user "{role.username}" was replaced; delete the static role and create it again')
    return user_id


def _rotation(name: str) -> Rotation:
    task = STATIC_ROLES.path(name)
    path = f"static-creds/{name}"
    return Rotation(task, "aws/rotate", path, metadata={"name": name}, target=TARGET, subject=_SUBJECT)


async def _rotate(ctx: MountContext, name: str, role: StaticRole) -> None:
    """Give a role a new key, and store it."""
    # The caller holds the role's lock. This second lock belongs to the IAM user, so it also excludes the task of an
    # attempt, and the creation of another role for that user.
    path = role.attempt_path
    current_id = role.key.access_key if role.key else ""
    async with locked(ctx, [path], _SUBJECT):
        await ctx.atomically(lambda step: check_free(step, name, role))
        earlier = await _settle(ctx, path)
        client = role.acting(client_of(ctx))
        listed = list(await list_keys(client, role.username))
        # A user who has the mount's key is the mount's own user. That is stored, so that `_check_not_own` knows it,
        # too.
        if await client_of(ctx).own_key_id() in listed:
            await ctx.atomically(lambda step: store_own_user(step, role.user_id))
            raise own_account_error("username")
        if outdated := _outdated(listed, current_id, role.previous_id):
            await delete_key(client, role.username, outdated)

        async def record(intent: Intent | None) -> None:
            # None means that IAM has certainly created no key. An earlier attempt is then stored again, because its key
            # may still appear at IAM.
            attempt = Attempt(replace(role, key=None), intent) if intent else earlier
            await ctx.atomically(lambda step: _begin(step, attempt) if attempt else _forget(step, path))

        # The cleanup after this attempt never deletes these keys. They include the current key even if IAM has not
        # listed it.
        known_ids = [current_id, *listed] if current_id else listed
        key = await create_recorded(client, role.username, known_ids, record, deleted_id=outdated)

        def commit(step: MountContext) -> None:
            _forget(step, path)
            _rotation(name).emit(step)
            due_ns = step.now_ns + role.rotation_period * NANOSECONDS
            save(step, name, replace(role, key=key, previous_id=current_id, due_ns=due_ns, rotated_ns=step.now_ns))

        await ctx.atomically(commit)


def _outdated(listed: list[str], current_id: str, previous_id: str) -> str:
    """Return the key that must go before the next is created: the role's previous one, or else as in Vault the oldest.

    The result is empty if no key must go.
    """
    if previous_id in listed:
        return previous_id
    if len(listed) < KEYS_MAX:
        return ""
    return next(each for each in listed if each != current_id)


async def _delete(ctx: MountContext, name: str, role: StaticRole) -> None:
    """Delete a role with its keys.

    The role is marked with `is_deleting` before its current key is deleted, so that the task can finish after a failure.
    If the call fails and IAM has certainly kept that key, the mark is removed again, unless an earlier deletion has set it.
    """
    assert role.key is not None, "a stored role has a key"
    client = role.acting(client_of(ctx))
    path = STATIC_ROLES.path(name)

    def begin(step: MountContext) -> None:
        step.storage.put(path, replace(role, is_deleting=True))
        _rotation(name).resume_later(step, is_cleanup=True)

    if role.previous_id:
        await delete_key(client, role.username, role.previous_id)
    if not role.is_deleting:
        await ctx.atomically(begin)
    try:
        await delete_key(client, role.username, role.key.access_key)
    except InvalidRequest, NotSent:  # IAM has rejected the call, or has never received it.
        if not role.is_deleting:  # `role` is still the record from before `begin`.
            await ctx.atomically(lambda step: save(step, name, role))
        raise
    await ctx.atomically(lambda step: _forget(step, path, role.owner_path))


async def _settle(ctx: MountContext, path: str) -> Attempt | None:
    """Delete the key of an unfinished attempt, and return that attempt."""
    attempt = await latest(ctx, path, Attempt)
    if attempt is not None:
        await delete_unrecorded(attempt.role.acting(client_of(ctx)), attempt.intent, configured(ctx).access_key)
    return attempt


def _begin(ctx: MountContext, attempt: Attempt) -> None:
    """Store an attempt, and schedule the task that cleans up after it."""
    ctx.storage.put(attempt.role.attempt_path, attempt)
    ctx.schedule(attempt.role.attempt_path, ctx.now_ns + RESUME_SECONDS * NANOSECONDS, target=TARGET, is_cleanup=True)


def _forget(ctx: MountContext, *paths: str) -> None:
    """Delete records, and cancel their tasks."""
    for path in paths:
        ctx.storage.delete(path)
        ctx.unschedule(path)

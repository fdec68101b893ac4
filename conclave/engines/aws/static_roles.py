"""Static roles: an existing IAM user whose access key the engine rotates.

A user has at most two keys. A rotation deletes the one that is not current, and creates another, so the previous key stays
valid for one more period. An `Attempt` is stored before IAM is called; if the new key is lost, a task deletes it.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.engines.aws.config import client_of, configured
from conclave.engines.aws.roles import TEXT_CHARACTERS_MAX
from conclave.providers.aws import AwsClient, AwsError, Key
from conclave.providers.aws.access_keys import (
    KEYS_MAX,
    RESUME_SECONDS,
    Intent,
    create_key,
    delete_key,
    delete_unrecorded,
    list_keys,
    new_intent,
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
    common,
    hints,
    keeps_omitted,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.locks import latest, locked
from conclave.sdk.crypto import hash_text
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.formats import NANOSECONDS, Seconds, clean_value, rfc3339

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
        previous_id: of the role's key before `key`.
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

    username: Annotated[str | None, Meta(description="An existing IAM user; it cannot be changed.")] = None
    rotation_period: Annotated[Seconds | None, Meta(description="How often its key is rotated; at least a minute.")] = (
        None
    )
    assume_role_arn: Annotated[
        str | None,
        Meta(description="An IAM role that the mount assumes for a user in another account."),
    ] = None
    assume_role_session_name: Annotated[
        str | None, Meta(description="The name of that session; empty: `conclave`.")
    ] = None
    external_id: Annotated[str | None, Meta(description="The external id that this role's trust policy requires.")] = (
        None
    )


class StaticRoleOperations(Engine):
    """The operations below `static-roles/` and `static-creds/`."""

    @operation("static-roles/{name}", update=WriteStaticRole)
    async def write_static_role(self, ctx: MountContext, name: str, body: WriteStaticRole) -> Response:
        """Create a static role and its first key, or change it. If the user has two keys, the older one is deleted."""
        client = client_of(ctx)
        async with locked(ctx, [STATIC_ROLES.path(name)], _SUBJECT):
            role = _changed(await latest(ctx, STATIC_ROLES.path(name), StaticRole), body)
            role = replace(role, user_id=await _user_id(client, role))
            if role.key is None:
                await _rotate(ctx, client, name, role)
            else:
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
        if not ctx.storage.exists(STATIC_ROLES.path(name)):
            return Response()
        client = client_of(ctx)
        async with locked(ctx, [STATIC_ROLES.path(name)], _SUBJECT):
            role = await latest(ctx, STATIC_ROLES.path(name), StaticRole)
            if role is None or role.key is None:
                return Response()
            for key_id in filter(None, (role.previous_id, role.key.access_key)):
                await delete_key(role.acting(client), role.username, key_id)
            return await ctx.atomically(lambda step: _forget(step, STATIC_ROLES.path(name), role.owner_path))

    list_static_roles = STATIC_ROLES.lister("List the static roles.")

    @operation("static-creds/{name}", read=True)
    @hints(title="Current key", belongs_to="static-roles", is_viewable=False)
    def read_static_credentials(self, ctx: Context, name: str) -> Response:
        """Return the current key of a static role, and the time of its next rotation."""
        role = STATIC_ROLES.get(ctx, name)
        if role is None or role.key is None:
            raise NotFound
        ctx.note_use(REPORTED_STATIC_ROLES, name)
        return Response(
            {
                "access_key": role.key.access_key,
                "expiration": rfc3339(ctx.to_wall(role.due_ns)),
                "secret_key": role.key.secret_key,
            }
        )


async def run_task(ctx: MountContext, path: str) -> None:
    """Rotate the key of the role at this path if it is due, or clean up after the attempt there."""
    client = client_of(ctx)
    async with locked(ctx, [path], _SUBJECT):
        if path.startswith(_ATTEMPTS):
            await _settle(ctx, client, path)
            await ctx.atomically(lambda step: _forget(step, path))
            return
        name, role = path.removeprefix(f"{_DIRECTORY}/"), await latest(ctx, path, StaticRole)
        if role is None:
            return
        if role.due_ns > ctx.now_ns:
            await ctx.atomically(lambda step: save(step, name, role))
            return
        ctx.emit_on_failure("aws/rotate-fail", f"static-creds/{name}", name=name)
        await _user_id(client, role)
        await _rotate(ctx, client, name, role)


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


async def _rotate(ctx: MountContext, mount_client: AwsClient, name: str, role: StaticRole) -> None:
    """Give a role a new key, and store it."""
    client, path = role.acting(mount_client), role.attempt_path
    current_id = role.key.access_key if role.key else ""
    async with locked(ctx, [path], _SUBJECT):
        await ctx.atomically(lambda step: check_free(step, name, role))
        is_first = not await _settle(ctx, mount_client, path)
        known_ids = list(await list_keys(client, role.username))
        if configured(ctx).access_key in known_ids:
            raise InvalidRequest("a static role cannot manage the mount's own user; use config/rotate-root")
        outdated = [each for each in known_ids if each == role.previous_id]
        if not outdated and len(known_ids) >= KEYS_MAX:
            outdated = [each for each in known_ids if each != current_id][:1]
        for key_id in outdated:
            await delete_key(client, role.username, key_id)
        attempt = Attempt(replace(role, key=None), new_intent(role.username, [current_id, *known_ids]))
        await ctx.atomically(lambda step: _begin(step, attempt))
        try:
            key = await create_key(client, role.username, retry_on=("LimitExceeded",) if outdated else ())
        except AwsError:
            if is_first:  # Otherwise the key of the earlier attempt may still appear.
                await ctx.atomically(lambda step: _forget(step, path))
            raise

        def commit(step: MountContext) -> None:
            _forget(step, path)
            step.emit("aws/rotate", f"static-creds/{name}", name=name)
            due_ns = step.now_ns + role.rotation_period * NANOSECONDS
            save(step, name, replace(role, key=key, previous_id=current_id, due_ns=due_ns))

        await ctx.atomically(commit)


async def _settle(ctx: MountContext, client: AwsClient, path: str) -> bool:
    """Delete the key of an unfinished attempt; return whether there is such an attempt."""
    attempt = await latest(ctx, path, Attempt)
    if attempt is not None:
        await delete_unrecorded(attempt.role.acting(client), attempt.intent)
    return attempt is not None


def _begin(ctx: MountContext, attempt: Attempt) -> None:
    ctx.storage.put(attempt.role.attempt_path, attempt)
    ctx.schedule(attempt.role.attempt_path, ctx.now_ns + RESUME_SECONDS * NANOSECONDS, target=TARGET)


def _forget(ctx: MountContext, *paths: str) -> Response:
    for path in paths:
        ctx.storage.delete(path)
        ctx.unschedule(path)
    return Response()

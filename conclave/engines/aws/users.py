"""IAM users that live as long as their leases.

A lease deletes a user only if it has claimed that name, so a template that repeats names cannot delete somebody else's user.

    claimed   stored after the lease has begun, and before IAM is called; a task deletes the user
    issued    the client got its key; only the lease deletes the user
    claimed   IAM did not find the user at its revocation; it is eventually consistent, so a task looks again
    (gone)    the user was deleted, or has not appeared within `SETTLE_SECONDS`
"""

import asyncio
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from conclave.engines.aws.config import client_of, configured, lease_times
from conclave.engines.aws.names import generate_name, normalized
from conclave.engines.aws.roles import Role, tag_list
from conclave.providers.aws import AwsClient, AwsError, Key
from conclave.providers.aws.access_keys import RESUME_SECONDS, create_key, missing_ok
from conclave.providers.aws.root_key import TARGET
from conclave.sdk import InvalidRequest, MountContext, Response, Step
from conclave.sdk.crypto import new_base62
from conclave.sdk.formats import NANOSECONDS

CLAIMS: Final = "user/"
SETTLE_SECONDS: Final = 300
"""How long after its creation a missing user may still appear."""
RECHECK_SECONDS_MIN: Final = 5
CONFLICT_PAUSES_SECONDS: Final = (0.3, 1.0)
"""The pauses before the next attempt, if a user still has something that IAM has not listed."""
_NOT_YET: Final = ("NoSuchEntity",)
_BELONGINGS: Final = (
    ("ListAccessKeys", "AccessKeyMetadata/member", "AccessKeyId", "DeleteAccessKey", "AccessKeyId"),
    ("ListAttachedUserPolicies", "AttachedPolicies/member", "PolicyArn", "DetachUserPolicy", "PolicyArn"),
    ("ListUserPolicies", "PolicyNames/member", ".", "DeleteUserPolicy", "PolicyName"),
    ("ListGroupsForUser", "Groups/member", "GroupName", "RemoveUserFromGroup", "GroupName"),
)
"""The action that lists them, their path, the path of an id, the action that removes one, and its field. Keys go first."""


class User(Struct, frozen=True, array_like=True, tag="user"):
    """The data of a lease. `claim_id` tells leases with the same name apart; an imported lease has none."""

    name: str
    claim_id: str = ""

    @property
    def path(self) -> str:
        """The path of its claim, and the name of the task. IAM ignores the case of names."""
        return CLAIMS + self.name.lower()


class Claim(Struct, frozen=True, array_like=True):
    """The record of a user that the mount may have created. New fields go last, with defaults."""

    user: User
    claimed_ns: int
    is_issued: bool = False


async def issue(ctx: MountContext, name: str, role: Role) -> Step:
    """Create a user with the rights of a role, and return the step that hands out its key."""
    client, times = client_of(ctx), lease_times(ctx)
    user = User(generate_name(ctx, configured(ctx).username_template, "IAM", name), new_base62(ctx.random, 16))
    is_absent = await _check_absent(client, user)
    lease = await ctx.begin_lease(
        user, ttl_seconds=times.ttl_seconds, max_ttl_seconds=times.max_ttl_seconds, target=TARGET
    )
    claim = Claim(user, ctx.now_ns)
    await ctx.atomically(lambda step: _claim(step, claim, is_absent=is_absent))
    fields = {
        "UserName": user.name,
        "Path": role.user_path or "/",
        "PermissionsBoundary": role.permissions_boundary_arn,
    }
    try:
        await client.iam("CreateUser", fields)
    except AwsError:
        await ctx.atomically(lambda step: _release(step, user))
        raise
    key = await _equip(client, user, name, role)

    def hand_out(step: MountContext) -> Response:
        step.storage.put(user.path, replace(claim, is_issued=True))
        step.unschedule(user.path)
        return Response(
            {"access_key": key.access_key, "secret_key": key.secret_key, "session_token": None}, lease=lease
        )

    return hand_out


async def revoke(ctx: MountContext, user: User) -> Step | None:
    """Delete the user of a lease."""
    claim = ctx.storage.get(user.path, Claim)
    if claim is None and not user.claim_id:
        await _delete(client_of(ctx), user.name)
    return await _remove(ctx, claim) if claim is not None and claim.user == user else None


async def clean_up(ctx: MountContext, task: str) -> Step | None:
    """Delete a user that no client holds."""
    claim = ctx.storage.get(task, Claim)
    return None if claim is None or claim.is_issued else await _remove(ctx, claim)


def plan_removal(ctx: MountContext, claim: Claim, seconds: int) -> None:
    """Store a claim that no client holds, with the task that deletes its user."""
    ctx.storage.put(claim.user.path, replace(claim, is_issued=False))
    ctx.schedule(claim.user.path, ctx.now_ns + seconds * NANOSECONDS, target=TARGET)


async def _check_absent(client: AwsClient, user: User) -> bool:
    """Reject the name of an existing user; return False if the mount has no right to look."""
    try:
        await client.iam("GetUser", {"UserName": user.name})
    except AwsError as error:
        if error.code not in ("NoSuchEntity", "AccessDenied"):
            raise
        return error.code == "NoSuchEntity"
    raise _taken(user)


def _taken(user: User) -> InvalidRequest:
    return InvalidRequest(
        f'the IAM user "{user.name}" already exists or is being removed; use `random` in username_template'
    )


def _claim(ctx: MountContext, claim: Claim, *, is_absent: bool) -> None:
    other = ctx.storage.get(claim.user.path, Claim)
    if other is not None and not (is_absent and _age_seconds(ctx, other) > SETTLE_SECONDS and other.is_issued):
        raise _taken(claim.user)
    plan_removal(ctx, claim, RESUME_SECONDS)


def _release(ctx: MountContext, user: User) -> Response:
    ctx.storage.delete(user.path)
    ctx.unschedule(user.path)
    return Response()


def _age_seconds(ctx: MountContext, claim: Claim) -> int:
    return (ctx.now_ns - claim.claimed_ns) // NANOSECONDS


async def _equip(client: AwsClient, user: User, name: str, role: Role) -> Key:
    """Give a new user its rights, and then its key."""
    calls: list[tuple[str, dict[str, object]]] = [
        ("AttachUserPolicy", {"PolicyArn": arn}) for arn in role.policy_arns or ()
    ]
    if role.policy_document:
        calls.append(("PutUserPolicy", {"PolicyName": normalized(name)[:128], "PolicyDocument": role.policy_document}))
    calls += [("AddUserToGroup", {"GroupName": group}) for group in role.iam_groups or ()]
    if role.iam_tags:
        calls.append(("TagUser", {"Tags": tag_list(role.iam_tags)}))
    for action, fields in calls:
        await client.iam(action, {"UserName": user.name, **fields}, retry_on=_NOT_YET)
    return await create_key(client, user.name, retry_on=_NOT_YET)


async def _remove(ctx: MountContext, claim: Claim) -> Step:
    """Delete a claimed user, and return the step that releases the claim or plans another look."""
    age_seconds = _age_seconds(ctx, claim)
    is_expected = claim.is_issued and age_seconds < RESUME_SECONDS
    was_found = await _delete(client_of(ctx), claim.user.name, retry_on=_NOT_YET if is_expected else ())

    def settle(step: MountContext) -> Response:
        current = step.storage.get(claim.user.path, Claim)
        if current is None or current.user != claim.user:
            return Response()
        if was_found or age_seconds > SETTLE_SECONDS:
            return _release(step, claim.user)
        plan_removal(step, claim, max(RECHECK_SECONDS_MIN, age_seconds // 2))
        return Response()

    return settle


async def _delete(client: AwsClient, name: str, retry_on: tuple[str, ...] = ()) -> bool:
    """Delete a user with its keys, policies and memberships; return False if IAM does not find it."""
    pauses = list(CONFLICT_PAUSES_SECONDS)
    while True:
        try:
            await _strip(client, name, retry_on)
            await client.iam("DeleteUser", {"UserName": name})
        except AwsError as error:
            if error.code == "NoSuchEntity":
                return False
            if error.code != "DeleteConflict" or not pauses:
                raise
            await asyncio.sleep(pauses.pop(0))
        else:
            return True


async def _strip(client: AwsClient, name: str, retry_on: tuple[str, ...]) -> None:
    for listing, path, id_path, removal, field in _BELONGINGS:
        for item in await client.iam_list(listing, {"UserName": name}, path, retry_on=retry_on):
            with missing_ok():
                await client.iam(removal, {"UserName": name, field: item.text(id_path)})

"""IAM users that live as long as their leases.

A `username_template` may give the same name twice, and a lease must not delete somebody else's user. So a lease first stores
a `Claim` of the name, and deletes the user only while that claim is its own. A claim goes through these states:

    claimed   stored after the lease has begun, and before IAM is called; a task deletes the user
    issued    the client got its key; only the lease deletes the user
    claimed   IAM did not find the user at its revocation; it is eventually consistent, so a task looks again
    (gone)    the user was deleted, or has not appeared within `SETTLE_SECONDS`

The *task* is a scheduled call of `clean_up`, and has the path of the claim as its name. It deletes the user of a request that
has failed halfway. Creation and removal hold the lock of the name.
"""

from contextlib import AbstractAsyncContextManager
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from conclave.engines.aws.config import client_of, configured, lease_times
from conclave.engines.aws.names import generate_name, normalized
from conclave.engines.aws.roles import Role, tag_list
from conclave.providers.aws import AwsClient, AwsError, Key
from conclave.providers.aws.access_keys import RESUME_SECONDS, create_key, missing_ok
from conclave.providers.aws.client import PROPAGATION_ATTEMPTS
from conclave.providers.aws.root_key import TARGET
from conclave.sdk import InvalidRequest, MountContext, Response, Step
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.locks import latest, locked
from conclave.sdk.connectors.retries import Backoff
from conclave.sdk.crypto import new_base62
from conclave.sdk.formats import NANOSECONDS

CLAIMS: Final = "user/"
SETTLE_SECONDS: Final = 300
"""How long after its creation a missing user may still appear."""
RECHECK_SECONDS_MIN: Final = 5
_NOT_YET: Final = ("NoSuchEntity",)
"""The errors after which a call for a new user is repeated, because IAM may not know that user yet."""


class _Belonging(NamedTuple):
    """One kind of thing that a user must lose before IAM deletes it."""

    list_action: str
    items_path: str  # in the response to `list_action`
    id_path: str  # within one item
    remove_action: str
    id_field: str  # of `remove_action`


_BELONGINGS: Final = (
    _Belonging("ListAccessKeys", "AccessKeyMetadata/member", "AccessKeyId", "DeleteAccessKey", "AccessKeyId"),
    _Belonging("ListAttachedUserPolicies", "AttachedPolicies/member", "PolicyArn", "DetachUserPolicy", "PolicyArn"),
    _Belonging("ListUserPolicies", "PolicyNames/member", ".", "DeleteUserPolicy", "PolicyName"),
    _Belonging("ListGroupsForUser", "Groups/member", "GroupName", "RemoveUserFromGroup", "GroupName"),
)
"""Keys go first."""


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
    times = lease_times(ctx)
    user = User(generate_name(ctx, configured(ctx).username_template, "IAM", name), new_base62(ctx.random, 16))

    def mark_issued(step: MountContext) -> None:
        step.storage.put(user.path, Claim(user, step.now_ns, is_issued=True))
        step.unschedule(user.path)

    async with _lock(ctx, user.path):
        is_known_absent = await _check_absent(client_of(ctx), user)
        # The lease is stored before the user exists. Leases and tasks with `TARGET` wait while IAM is unreachable.
        lease = await ctx.begin_lease(
            user, ttl_seconds=times.ttl_seconds, max_ttl_seconds=times.max_ttl_seconds, target=TARGET
        )
        # The task is due after this request's deadline, plus the time that IAM needs to list the effects of its calls.
        cleanup_seconds = int(seconds_left()) + RESUME_SECONDS
        await ctx.atomically(lambda step: _claim(step, user, cleanup_seconds, is_known_absent=is_known_absent))
        await _create(ctx, user, role)
        # If the mount's rights are limited to a path, IAM denies calls for a user that it does not know yet. It has then also
        # denied the calls of `_check_absent`.
        retry_on = _NOT_YET if is_known_absent else (*_NOT_YET, "AccessDenied")
        key = await _equip(ctx, user, name, role, retry_on)
        await ctx.atomically(mark_issued)
    data = {"access_key": key.access_key, "secret_key": key.secret_key, "session_token": None}
    return lambda _: Response(data, lease=lease)


async def revoke(ctx: MountContext, user: User) -> None:
    """Delete the user of a lease, unless another lease has claimed its name since."""
    async with _lock(ctx, user.path):
        # `latest` reads in a new step, which fails if leadership was lost during the wait for the lock.
        claim = await latest(ctx, user.path, Claim)
        is_imported = not user.claim_id
        if claim is None and is_imported:
            await _delete(ctx, user.name)
        elif claim is not None and claim.user == user:
            await _remove(ctx, claim)


async def clean_up(ctx: MountContext, task: str) -> None:
    """Delete a user that no client holds."""
    async with _lock(ctx, task):
        claim = await latest(ctx, task, Claim)
        if claim is not None and not claim.is_issued:
            await _remove(ctx, claim)


def plan_removal(ctx: MountContext, claim: Claim, seconds: int) -> None:
    """Store a claim as not issued, and schedule the task that deletes its user in `seconds`."""
    ctx.storage.put(claim.user.path, replace(claim, is_issued=False))
    ctx.schedule(claim.user.path, ctx.now_ns + seconds * NANOSECONDS, target=TARGET, is_cleanup=True)


def _lock(ctx: MountContext, path: str) -> AbstractAsyncContextManager[None]:
    return locked(ctx, [path], "the IAM user")


async def _check_absent(client: AwsClient, user: User) -> bool:
    """Reject the name of an existing user. Return True if IAM has no such user, and False if the mount has no right to look.

    It is safe to go on without that right. A removal begins with `ListAccessKeys`, too. So if IAM denies that call for
    somebody else's user, no rollback can change that user.
    """
    for action in ("GetUser", "ListAccessKeys"):
        try:
            await client.iam(action, {"UserName": user.name})
        except AwsError as error:
            if error.code == "NoSuchEntity":
                return True
            if error.code != "AccessDenied":
                raise
        else:
            raise _taken(user)
    return False


def _taken(user: User) -> InvalidRequest:
    return InvalidRequest(
        f'the IAM user "{user.name}" already exists or is being removed; use `random` in username_template'
    )


def _claim(ctx: MountContext, user: User, cleanup_seconds: int, *, is_known_absent: bool) -> None:
    """Claim a name. Another lease's claim is replaced only if its user was issued long ago, and IAM no longer has it."""
    other = ctx.storage.get(user.path, Claim)
    if other is not None:
        is_other_user_gone = is_known_absent and _age_seconds(ctx, other) > SETTLE_SECONDS and other.is_issued
        if not is_other_user_gone:
            raise _taken(user)
    plan_removal(ctx, Claim(user, ctx.now_ns), cleanup_seconds)


def _release(ctx: MountContext, user: User) -> None:
    ctx.storage.delete(user.path)
    ctx.unschedule(user.path)


def _age_seconds(ctx: MountContext, claim: Claim) -> int:
    return (ctx.now_ns - claim.claimed_ns) // NANOSECONDS


async def _create(ctx: MountContext, user: User, role: Role) -> None:
    fields = {
        "UserName": user.name,
        "Path": role.user_path or "/",
        "PermissionsBoundary": role.permissions_boundary_arn,
    }
    # `may_repeat` sends the call again if its response is lost. A rejection after that raises `Unavailable`, not `AwsError`,
    # because the first attempt may have created the user.
    try:
        await client_of(ctx).iam("CreateUser", fields, may_repeat=True)
    except AwsError, NotSent:  # The call has created nothing. After any other error, the claim stays for the task.
        await ctx.atomically(lambda step: _release(step, user))
        raise


async def _equip(ctx: MountContext, user: User, role_name: str, role: Role, retry_on: tuple[str, ...]) -> Key:
    """Give a new user its rights, and then its key."""
    calls: list[tuple[str, dict[str, object]]] = [
        ("AttachUserPolicy", {"PolicyArn": arn}) for arn in role.policy_arns or ()
    ]
    if role.policy_document:
        policy_name = normalized(role_name)[:128]
        calls.append(("PutUserPolicy", {"PolicyName": policy_name, "PolicyDocument": role.policy_document}))
    calls += [("AddUserToGroup", {"GroupName": group}) for group in role.iam_groups or ()]
    if role.iam_tags:
        calls.append(("TagUser", {"Tags": tag_list(role.iam_tags)}))
    for action, fields in calls:
        await client_of(ctx).iam(action, {"UserName": user.name, **fields}, retry_on=retry_on)
    return await create_key(client_of(ctx), user.name, retry_on=retry_on, may_repeat=True)


async def _remove(ctx: MountContext, claim: Claim) -> None:
    """Delete a claimed user, and release the claim or plan another look."""
    age_seconds = _age_seconds(ctx, claim)
    # An issued user was certainly created. If that was just now, IAM may not find it yet, so the calls are repeated.
    is_just_issued = claim.is_issued and age_seconds < RESUME_SECONDS
    was_deleted = await _delete(ctx, claim.user.name, retry_on=_NOT_YET if is_just_issued else ())
    if was_deleted or age_seconds > SETTLE_SECONDS:
        await ctx.atomically(lambda step: _release(step, claim.user))
    else:
        recheck_seconds = max(RECHECK_SECONDS_MIN, age_seconds // 2)
        await ctx.atomically(lambda step: plan_removal(step, claim, recheck_seconds))


async def _delete(ctx: MountContext, name: str, retry_on: tuple[str, ...] = ()) -> bool:
    """Delete a user with its keys, policies and memberships; return False if IAM does not find it."""
    backoff = Backoff(PROPAGATION_ATTEMPTS)
    while True:
        try:
            await _remove_belongings(ctx, name, retry_on)
            await client_of(ctx).iam("DeleteUser", {"UserName": name})
        except AwsError as error:
            if error.code == "NoSuchEntity":
                return False
            # A conflict means that the user still has a belonging, which IAM may not have listed yet.
            if error.code != "DeleteConflict" or not await backoff.pause():
                raise
        else:
            return True


async def _remove_belongings(ctx: MountContext, name: str, retry_on: tuple[str, ...]) -> None:
    for kind in _BELONGINGS:
        items = await client_of(ctx).iam_list(kind.list_action, {"UserName": name}, kind.items_path, retry_on=retry_on)
        for item in items:
            with missing_ok():
                await client_of(ctx).iam(kind.remove_action, {"UserName": name, kind.id_field: item.text(kind.id_path)})

"""Keeps roles from handing out the mount's own IAM user or IAM role.

`sdk/root_credentials/own_account.py` explains this rule. A read of `static-creds/` must check it without calling AWS, but the
mount's access key does not show which user it belongs to. So the id of the mount's user is stored, on two occasions:

* The rotation of a static role finds the mount's access key among the keys of the role's user.
* The configuration of a mount with static roles is written or imported. A task then asks AWS for the user.
"""

from collections.abc import Callable
from typing import Final

from conclave.providers.aws import AwsClient, AwsError
from conclave.providers.aws.root_key import TARGET
from conclave.sdk import Context, MountContext
from conclave.sdk.root_credentials.own_account import is_among, own_account_error

OWN_USER: Final = "own-user"
"""The record with the id of the mount's user."""
OWN_USER_TASK: Final = "find-own-user"


def is_own_user(ctx: Context, user_id: str) -> bool:
    """Tell whether the mount is known to act as this user."""
    return is_among(user_id, (ctx.storage.get(OWN_USER) or b"").decode())


def store_own_user(step: MountContext, user_id: str) -> None:
    """Store the id of the mount's user. An empty id means that the user is unknown, and deletes the record."""
    if user_id:
        step.storage.put(OWN_USER, user_id.encode())
    else:
        step.storage.delete(OWN_USER)


def plan_search(step: MountContext, access_key: str) -> None:
    """After a change of the configuration, schedule `find_own_user`.

    Without an access key or without static roles, forget the stored user instead.
    """
    if access_key and step.storage.exists("static-role/"):
        step.schedule(OWN_USER_TASK, step.now_ns, target=TARGET)
    else:
        store_own_user(step, "")


async def find_own_user(ctx: MountContext, client_of: Callable[[MountContext], AwsClient]) -> None:
    """Run the task that stores the id of the mount's user."""
    client = client_of(ctx)
    try:
        user_id = (await client.iam("GetUser")).text("User/UserId")  # Without a name, this returns the caller.
    except AwsError:
        # The mount has the right to read the user of each static role. If it cannot read its own user, no static role has
        # that user.
        user_id = ""
    await ctx.atomically(lambda step: store_own_user(step, user_id))
    if client_of(ctx) is not client:  # The configuration has changed during the call.
        await find_own_user(ctx, client_of)


async def check_not_own_role(client: AwsClient, role_arn: str) -> None:
    """Raise `InvalidRequest` if the mount acts in this IAM role, as it does with an instance role."""
    # A mount that acts in a role has the ARN of a session: "arn:aws:sts::ACCOUNT:assumed-role/ROLE/SESSION". The role's own
    # ARN is "arn:aws:iam::ACCOUNT:role/PATH/ROLE". The session's ARN lacks the path, but a name is unique in an account.
    _, partition, _, _, account, resource = (await client.own_arn()).split(":", 5)
    kind, _, session = resource.partition("/")
    is_in_account = role_arn.startswith(f"arn:{partition}:iam::{account}:role/")
    own_role_name, _, _ = session.partition("/")
    _, _, role_name = role_arn.rpartition("/")
    if kind == "assumed-role" and is_in_account and is_among(role_name, own_role_name):
        raise own_account_error("role_arns")

"""Creates and deletes access keys of existing IAM users, so that a failure leaves no key that nobody knows of.

IAM chooses a key's id and secret, so they cannot be stored first. An `Intent` is stored instead, with the keys that the user
had before. If the response is lost, or the leader dies before storing the key, a task later passes the intent to
`delete_unrecorded`. The lost key is the one that the intent does not list, and that was created during the call.
"""

import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

from conclave.providers.aws.client import AwsClient
from conclave.providers.aws.replies import AwsError
from conclave.providers.aws.settings import KEY_TEXT, Key
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.errors import Unavailable

KEYS_MAX: Final = 2
"""IAM's limit for one user."""
RESUME_SECONDS: Final = 30
"""The delay before a task continues an unfinished change. By then, IAM's lists show the effects of the earlier calls."""
LATE_SECONDS_MAX: Final = 5
"""A call that has failed here, as by a timeout, may still create a key at IAM. This is the longest expected delay."""


class Intent(Struct, frozen=True, array_like=True):
    """A key that is about to be created. New fields go last, with defaults.

    Attributes:
        known_ids: the user's keys before.
        created_before: seconds since 1970 by AWS's clock; a later key is somebody else's.
    """

    username: str
    known_ids: list[str]
    created_before: int


def new_intent(username: str, known_ids: list[str], seconds: float = RESUME_SECONDS) -> Intent:
    """Return the intent to create a key within this time."""
    return Intent(username, known_ids, int(time.time() + seconds) + LATE_SECONDS_MAX)


async def create_recorded(
    client: AwsClient,
    username: str,
    known_ids: list[str],
    record: Callable[[Intent | None], Awaitable[object]],
    deleted_id: str = "",
) -> Key:
    """Create a key after storing the intent. The caller then replaces the intent with the key.

    Args:
        record: stores an intent, and schedules the task that cleans up after it; gets None if no key was created.
        deleted_id: a key among `known_ids` that was just deleted. IAM may still count it towards the user's limit.
    """
    # The call can last until the request's deadline. The skew converts that time to AWS's clock.
    await record(new_intent(username, known_ids, client.skew_seconds + seconds_left()))
    # Repeating a call whose outcome is unknown could create a second key. But IAM allows a user only two keys. So if the
    # user keeps one, only one place is free, and a repeat is safe.
    has_one_place = bool(set(known_ids) - {deleted_id})
    retry_on = ("LimitExceeded",) if deleted_id else ()
    try:
        return await create_key(client, username, retry_on=retry_on, may_repeat=has_one_place)
    except AwsError, NotSent:  # IAM has certainly created no key.
        await record(None)
        raise
    except Unavailable:  # The key may exist. But the call is over, so the intent now ends at the present time.
        await record(new_intent(username, known_ids, client.skew_seconds))
        raise


async def list_keys(client: AwsClient, username: str) -> dict[str, float]:
    """Return the ids of a user's keys with their times of creation, the oldest first."""
    members = await client.iam_list("ListAccessKeys", {"UserName": username}, "AccessKeyMetadata/member")
    keys = [(member.text("AccessKeyId", KEY_TEXT), member.time("CreateDate")) for member in members]
    return dict(sorted(keys, key=lambda each: each[1]))


async def create_key(
    client: AwsClient, username: str, *, retry_on: tuple[str, ...] = (), may_repeat: bool = False
) -> Key:
    """Create a key; the options are those of `AwsClient.iam`."""
    result = await client.iam("CreateAccessKey", {"UserName": username}, retry_on=retry_on, may_repeat=may_repeat)
    return Key(result.text("AccessKey/AccessKeyId", KEY_TEXT), result.text("AccessKey/SecretAccessKey", KEY_TEXT))


async def delete_key(client: AwsClient, username: str, key_id: str) -> None:
    """Delete a key; a missing one counts as success."""
    with missing_ok():
        await client.iam("DeleteAccessKey", {"UserName": username, "AccessKeyId": key_id})


async def delete_unrecorded(client: AwsClient, intent: Intent, in_use: str = "") -> None:
    """Delete the key that an unfinished intent may have created, but never the key `in_use`."""
    with missing_ok():
        for key_id, created in (await list_keys(client, intent.username)).items():
            if key_id not in (in_use, *intent.known_ids) and created < intent.created_before:
                await delete_key(client, intent.username, key_id)


@contextmanager
def missing_ok() -> Iterator[None]:
    """End the block without an error if IAM does not have the user, key or other object that a call names."""
    try:
        yield
    except AwsError as error:
        if error.code != "NoSuchEntity":
            raise

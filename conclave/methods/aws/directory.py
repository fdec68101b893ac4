"""Looks up users and roles in IAM: their unique ids for a role's ARNs, and their paths for its wildcards.

A role of this auth method lists the ARNs that may log in. It needs IAM for two things:

* A deleted user or role can be created again with the same name, but gets another *unique id*. A write of a role can
  therefore resolve its ARNs to those ids (`unique_ids`).
* An ARN can have a *path*, such as `/team/` in `arn:aws:iam::123456789012:role/team/web`. The ARN of a session, with which a
  caller logs in, lacks it. So a wildcard such as `…:role/team/*` needs the full ARN from IAM (`is_bound`).

IAM finds a name in the account of the credentials, so a result counts only if its ARN has the account that was asked for.
The cache has the account in its keys too (CVE-2025-11621).
"""

import re
from collections.abc import Sequence
from itertools import batched
from typing import Final, NamedTuple

from conclave.methods.aws.principals import Caller, Principal, matches, may_match, principal_of
from conclave.methods.aws.roles import Role
from conclave.methods.aws.settings import ACCOUNT_ROLES, AccountRole, stored_config
from conclave.providers.aws import AwsClient, AwsError, AwsSettings
from conclave.providers.aws.settings import region_in
from conclave.sdk import InvalidRequest, MountContext, RequestError, Unavailable
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.connectors.deadlines import within
from conclave.sdk.cooperative import together
from conclave.sdk.formats import NANOSECONDS

CACHED_SECONDS: Final = 300
"""How long the path of a user or role is remembered; IAM throttles at a few calls per second."""
STALE_SECONDS_MAX: Final = 7 * 86_400
"""How long a remembered path is used while IAM is unavailable; Vault always keeps it for this long."""
REFRESH_SECONDS_MAX: Final = 3.0
"""How long a login waits for IAM if the path is known."""
CACHED_MAX: Final = 4096
LOOKUPS_MAX: Final = 8
"""Simultaneous look-ups for one write of a role."""
# IAM's word for each kind of principal, as in the action GetUser, its parameter UserName, and the XML element User.
_ELEMENTS: Final = {"user": "User", "role": "Role", "instance-profile": "InstanceProfile"}
_UNIQUE_ID: Final = re.compile(r"\w{1,128}", re.ASCII)


class _Entry(NamedTuple):
    arn: str
    unique_id: str


class _Known(NamedTuple):
    entry: _Entry
    found_ns: int
    asked_ns: int


class _Iam(AwsClient):
    """A client with its recent results."""

    def __init__(self, settings: AwsSettings) -> None:
        super().__init__(settings)
        # By a caller's ARN without its path, its unique id, and the role that is assumed for the look-up.
        self.recent: dict[tuple[str, str, AccountRole | None], _Known] = {}


async def unique_ids(ctx: MountContext, arns: Sequence[str]) -> list[str]:
    """Return the current unique id for each ARN.

    Raises:
        InvalidRequest: one is invalid, or IAM does not return it.
    """

    async def resolved(arn: str) -> str | InvalidRequest:
        """Return a rejection instead of raising it, so that the message names the first wrong ARN of the list."""
        try:
            return (await _look_up(ctx, principal_of(arn))).unique_id
        except RequestError as error:
            return InvalidRequest(f'unable to resolve ARN "{arn}" to internal ID: {error}')

    found = []
    for some in batched(arns, LOOKUPS_MAX, strict=False):
        for each in await together(map(resolved, some)):
            if isinstance(each, InvalidRequest):
                raise each
            found.append(each)
    return found


async def is_bound(ctx: MountContext, role: Role, caller: Caller) -> bool:
    """Tell whether a role accepts a caller. As in Vault, a wildcard matches only in accounts that the method can look into.

    Raises:
        InvalidRequest: that depends on the caller's path, and IAM does not return it.
    """
    if role.names(caller):
        return True
    wildcards = [each for each in role.wildcards if may_match(each, caller.principal)]
    if not wildcards:
        return False
    try:
        entry = await _recent_entry(ctx, caller)
    except RequestError as error:
        # The message of an outage may have IAM's address, which a client without a token must not learn.
        reason = (
            "IAM gave no valid response; the server's log has the reason" if isinstance(error, Unavailable) else error
        )
        raise InvalidRequest(f'error looking up full ARN of "{caller.arn}": {reason}') from None
    # With another id, the name now belongs to another user or role.
    return entry.unique_id == caller.unique_id and any(matches(each, entry.arn) for each in wildcards)


async def _recent_entry(ctx: MountContext, caller: Caller) -> _Entry:
    """Return the caller's entry in IAM, whose ARN has the path, from the cache if possible.

    A cached entry has two times: `found_ns`, when IAM last returned it, and `asked_ns`, when IAM was last asked. For
    `CACHED_SECONDS` after `asked_ns`, the entry is used as it is. Then one login refreshes it, and falls back to the old
    entry if IAM is unavailable. `STALE_SECONDS_MAX` after `found_ns`, the entry is no longer used at all.

    Each use removes the entry and inserts it again, so the dictionary's first entry is the least recently used one.
    """
    recent = _client(ctx, caller.principal).recent
    key = (caller.principal.canonical_arn, caller.unique_id, _account_role(ctx, caller.principal))
    known = recent.pop(key, None)
    if known is None or ctx.now_ns >= known.found_ns + STALE_SECONDS_MAX * NANOSECONDS:
        entry = await _look_up(ctx, caller.principal)
    elif ctx.now_ns < known.asked_ns + CACHED_SECONDS * NANOSECONDS:
        recent[key] = known
        return known.entry
    else:
        recent[key] = known._replace(asked_ns=ctx.now_ns)  # Other logins do not wait for this look-up.
        try:
            with within(REFRESH_SECONDS_MAX):
                entry = await _look_up(ctx, caller.principal)
        except Unavailable:
            return known.entry
        except InvalidRequest:
            recent.pop(key, None)
            raise
    recent.pop(key, None)
    # An entry with another id is not cached: IAM may not show a recreated user or role yet, although STS knows it.
    if entry.unique_id == caller.unique_id:
        recent[key] = _Known(entry, ctx.now_ns, ctx.now_ns)
        if len(recent) > CACHED_MAX:
            del recent[next(iter(recent))]
    return entry


async def _look_up(ctx: MountContext, principal: Principal) -> _Entry:
    client: AwsClient = _client(ctx, principal)
    if role := _account_role(ctx, principal):
        client = client.assuming(role.sts_role, role.external_id)
    element = _ELEMENTS[principal.kind]
    elsewhere = f"if the account {principal.account} is not that of the method's credentials, check its config/sts"
    with health_of(ctx, "aws").watching("iam"):
        try:
            result = await client.iam(f"Get{element}", {f"{element}Name": principal.name})
        except AwsError as error:
            raise InvalidRequest(f"{error}; {elsewhere}" if error.code == "NoSuchEntity" else str(error)) from None
        entry = _Entry(result.text(f"{element}/Arn"), result.text(f"{element}/{element}Id", _UNIQUE_ID))
    found = principal_of(entry.arn)
    if found.account_prefix != principal.account_prefix:
        raise InvalidRequest(f"IAM has looked in another account; {elsewhere}")
    if found.canonical_arn.lower() != principal.canonical_arn.lower():  # IAM ignores the case of names.
        raise Unavailable(f"AWS responded to Get{element} with another name")
    return entry


def _client(ctx: MountContext, principal: Principal) -> _Iam:
    region = region_in(principal.partition)
    return ctx.resource(f"iam/{region}", stored_config(ctx.storage).connection(ctx, region), _Iam)


def _account_role(ctx: MountContext, principal: Principal) -> AccountRole | None:
    # `config/sts` can name an IAM role that this method assumes to look into the principal's account.
    return ctx.storage.recall(ACCOUNT_ROLES.path(principal.account), AccountRole)

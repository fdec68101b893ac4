"""Asks STS, AWS's Security Token Service, who has signed a request.

To log in, a client signs a GetCallerIdentity request (`signed_requests.py`). This module sends it to STS, which checks the
signature, and responds with the signer's ARN, account and id.

A client that could choose the server could make up that response. So only the configuration selects the address; with
`use_sts_region_from_client`, the client selects one of AWS's own. The response counts only if it has exactly one identity,
whose ARN belongs to its account.
"""

import re
from collections.abc import Awaitable
from typing import Final

from msgspec import Struct

from conclave.methods.aws.principals import Caller, principal_of
from conclave.methods.aws.settings import Config
from conclave.methods.aws.signed_requests import SignedRequest
from conclave.providers.aws import GLOBAL_STS, AwsError, parse_reply, sts_endpoint
from conclave.providers.aws.client import send_with_retries
from conclave.providers.aws.settings import AwsSettings, is_own_partition
from conclave.sdk import InvalidRequest, MountContext, Unavailable
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.connectors.http_client import HttpClients, Reply

_REGION: Final = re.compile(
    r"(af|ap|ca|cn|eu|eusc-de|il|me|mx|sa|us|us-gov|(?P<isolated>us-iso[bf]?|eu-isoe))"
    r"-(central|east|west|(north|south)(east|west)?)-[1-9][0-9]?"
)
"""The forms of AWS's regions. The client's region becomes part of a host name, and other words there can name hosts of AWS's
customers: the "region" `s3-us-west-2` would give `sts.s3-us-west-2.amazonaws.com`, which is a bucket."""
_USER_ID: Final = re.compile(r"\w{1,128}(:[!-~]{1,128})?", re.ASCII)


class _Sts(Struct, frozen=True):
    """The settings of the mount's HTTP clients. `ctx.resource` keeps the clients open until these change."""

    address: str


def sts_address(config: Config, region: str) -> str:
    """Return the address that gets a request which is signed for a region.

    Raises:
        InvalidRequest: the region matters, and AWS has none like it.
    """
    if config.sts_endpoint or not config.use_sts_region_from_client:
        return config.sts_endpoint or GLOBAL_STS.address
    found = _REGION.fullmatch(region)
    # A partition is a group of regions. The domains of an isolated one are AWS's only within that partition's own network,
    # so a client may name such a region only if the mount works in the same partition.
    if not found or (found["isolated"] and not is_own_partition(AwsSettings(region=config.sts_region), region)):
        raise InvalidRequest(f"unable to get regional STS endpoint for region: {region[:64]}")
    return sts_endpoint(region).address


async def caller_of(ctx: MountContext, config: Config, request: SignedRequest) -> Caller:
    """Send a signed request to STS, and return its signer.

    Raises:
        InvalidRequest: STS rejects it or fails, or the signer is neither a user nor a role. Vault has one status for all.
    """
    address = sts_address(config, request.region)
    clients = ctx.resource("sts", _Sts(config.sts_endpoint), lambda _: HttpClients())

    def send() -> Awaitable[Reply]:
        return clients.call(request.method, address + request.target, value=request.body, headers=request.headers)

    # `watching` records `Unavailable` as a failure of STS, and a normal end as a success. A rejection shows that STS works,
    # so `_outcome` returns it as text, and it is raised only after the block.
    try:
        with health_of(ctx, "aws").watching("sts"):
            outcome = _outcome(await send_with_retries(send, config.max_retries), request)
    except Unavailable:  # Its message may have the address, and the client has no token.
        outcome = "STS gave no valid response; the server's log has the reason"
    if isinstance(outcome, str):
        raise InvalidRequest(f"error making upstream request: {outcome}")
    return outcome


def _outcome(reply: Reply, request: SignedRequest) -> Caller | str:
    """Return the signer, or the reason for which a healthy STS rejects the request."""
    try:
        result = parse_reply(reply, "GetCallerIdentity", request.secrets)
    except AwsError as rejection:
        return str(rejection)
    arn = result.text("Arn")
    account = result.text("Account")
    user_id = result.text("UserId", _USER_ID)
    principal = principal_of(arn)
    if principal.account != account:
        raise Unavailable("AWS responded to GetCallerIdentity with an ARN of another account")
    unique_id, _, _ = user_id.partition(":")  # For a role, the name of its session follows the colon.
    return Caller(arn, unique_id, principal)

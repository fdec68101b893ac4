"""Temporary credentials from STS: assumed roles, federation tokens and session tokens.

STS is the Security Token Service of AWS. Its credentials, a *session*, expire by themselves and cannot be revoked. So their
lease need not be stored before the call, as that of an account is. It is only created with the response.

A `Role` is a role of this engine, and `kind` is one of its credential types. A role in AWS is always called an *IAM role*.
"""

import time
from typing import Annotated, Any, Final
from urllib.parse import unquote

import msgspec
from msgspec import Meta, Struct

from conclave.engines.aws.config import client_of, configured
from conclave.engines.aws.names import generate_name, normalized
from conclave.engines.aws.own_account import check_not_own_role
from conclave.engines.aws.roles import ASSUMED_ROLE, FEDERATION_TOKEN, SESSION_TOKEN, Role, tag_list
from conclave.providers.aws import AwsClient, Fields, session_key
from conclave.sdk import Context, InvalidRequest, MountContext, Response, Step, Unavailable
from conclave.sdk.formats import Seconds

DEFAULT_SECONDS: Final = 3600
SECONDS_MIN: Final = 900
"""STS issues no shorter session."""
_USED_BY: Final = {
    "role_arn": (ASSUMED_ROLE,),
    "role_session_name": (ASSUMED_ROLE,),
    "ttl": (ASSUMED_ROLE, FEDERATION_TOKEN, SESSION_TOKEN),
    "mfa_code": (SESSION_TOKEN,),
}
"""For each field of `Issue`, the credential types to which it applies."""


class Session(Struct, frozen=True, array_like=True, tag="session"):
    """The data of a session's lease: only its tag, because there is nothing to revoke."""


class Issue(Struct):
    """The fields of a request for credentials."""

    role_arn: Annotated[
        str, Meta(description="For `assumed_role`: one of `role_arns`; required if there are several.", max_length=2048)
    ] = ""
    role_session_name: Annotated[
        str, Meta(description="For `assumed_role`: the session's name; empty: from `username_template`.", max_length=64)
    ] = ""
    ttl: Annotated[
        Seconds,
        Meta(description="Lifetime of a session, at least 15 minutes; the role's `default_sts_ttl` by default."),
    ] = 0
    mfa_code: Annotated[str, Meta(description="For `session_token`: the code of the MFA device.", max_length=64)] = ""


class _Policy(Struct, rename="pascal"):
    statement: list[dict[str, Any]] | dict[str, Any]


def warn_of_unused(ctx: Context, body: Issue, kind: str) -> None:
    """Warn of fields that Vault accepts, but that do not apply to this credential type."""
    for name, kinds in _USED_BY.items():
        if getattr(body, name) and kind not in kinds:
            ctx.warn(f"{name} has no effect on the credential type {kind}")


async def issue_session(ctx: MountContext, name: str, role: Role, kind: str, body: Issue) -> Step:
    """Get temporary credentials for a role, and return the step that leases them."""
    default_seconds = role.default_sts_ttl or DEFAULT_SECONDS
    seconds_max = role.max_sts_ttl or ctx.mount.max_lease_ttl_seconds
    seconds = min(body.ttl or default_seconds, seconds_max)
    if seconds < SECONDS_MIN:
        raise InvalidRequest(
            f"STS needs a ttl of at least {SECONDS_MIN} seconds; request, role and mount give {seconds}"
        )
    seconds = ctx.within_grant(seconds)  # If the client's access is limited in time, the session must not outlive it.
    if seconds < SECONDS_MIN:
        raise InvalidRequest(f"STS needs a ttl of at least {SECONDS_MIN} seconds, but your grant ends in {seconds}")
    client = client_of(ctx)
    action, fields = _action_and_fields(ctx, name, role, kind, body)
    policies = {} if kind == SESSION_TOKEN else await _session_policies(client, role)
    has_policies = any(policies.values())
    if kind == FEDERATION_TOKEN and not has_policies:
        raise InvalidRequest(f"must specify at least one of policy_arns or policy_document with {kind} credential_type")
    # A client must not get the mount's own rights by assuming the IAM role in which the mount acts. The mount acts in an IAM
    # role only with the node's credentials: a configured key belongs to an IAM user. And a session with policies needs no
    # check, because it has fewer rights than the mount, as a federation token has.
    if kind == ASSUMED_ROLE and not configured(ctx).access_key and not has_policies:
        await check_not_own_role(client, fields["RoleArn"])
    result = await client.sts(action, {**fields, **policies, "DurationSeconds": seconds})
    key = session_key(result)
    # AWS returns a date. It is compared with this machine's wall clock, by which the call was signed.
    ttl = min(seconds, int(result.time("Credentials/Expiration") - time.time()))
    if ttl <= 0:
        raise Unavailable(f"AWS responded to {action} with expired credentials")
    data = {"access_key": key.access_key, "secret_key": key.secret_key, "session_token": key.token, "ttl": ttl}
    if kind != SESSION_TOKEN:
        data["security_token"] = key.token
    if kind == ASSUMED_ROLE:
        data["arn"] = result.text("AssumedRoleUser/Arn")
    return lambda step: Response(data, lease=step.lease(Session(), ttl_seconds=ttl, is_renewable=False))


def _action_and_fields(ctx: Context, name: str, role: Role, kind: str, body: Issue) -> tuple[str, Fields]:
    """Return the action of STS, and the fields that only this action has."""
    template = configured(ctx).username_template
    if kind == SESSION_TOKEN:
        return "GetSessionToken", {"SerialNumber": role.mfa_serial_number, "TokenCode": body.mfa_code}
    if kind == FEDERATION_TOKEN:
        return "GetFederationToken", {"Name": generate_name(ctx, template, "STS", name)}
    allowed = role.role_arns or []
    if not body.role_arn and len(allowed) != 1:
        raise InvalidRequest("did not supply a role_arn parameter and unable to determine one")
    if body.role_arn and body.role_arn not in allowed:
        raise InvalidRequest(f'role_arn "{body.role_arn}" not in allowed role arns for Vault role "{name}"')
    return "AssumeRole", {
        "RoleArn": body.role_arn or allowed[0],
        "RoleSessionName": normalized(body.role_session_name) or generate_name(ctx, template, "IAM", name),
        "ExternalId": role.external_id,
        "Tags": tag_list(role.session_tags),
    }


async def _session_policies(client: AwsClient, role: Role) -> Fields:
    """Return the policies of a role and of its IAM groups, as fields of STS.

    STS takes only one inline policy, so the statements of several documents are combined.
    """
    arns = list(role.policy_arns or ())
    documents = []
    for group in role.iam_groups or ():
        fields = {"GroupName": group}
        attached = await client.iam_list("ListAttachedGroupPolicies", fields, "AttachedPolicies/member")
        arns += [each.text("PolicyArn") for each in attached]
        for each in await client.iam_list("ListGroupPolicies", fields, "PolicyNames/member"):
            policy = await client.iam("GetGroupPolicy", fields | {"PolicyName": each.text()})
            documents.append(unquote(policy.text("PolicyDocument")))
    document = _combined([*documents, role.policy_document]) if documents else role.policy_document
    if role.iam_groups and not (document or arns):  # A session without policies would have all rights of its IAM role.
        raise InvalidRequest("the role's iam_groups have no policies")
    return {"Policy": document, "PolicyArns": [{"arn": arn} for arn in dict.fromkeys(arns)]}


def _combined(documents: list[str]) -> str:
    statements: list[dict[str, Any]] = []
    for document in filter(None, documents):
        try:
            found = msgspec.json.decode(document, type=_Policy).statement
        except msgspec.DecodeError, RecursionError:
            raise InvalidRequest("policy_document or a policy of iam_groups has no valid Statement") from None
        statements += found if isinstance(found, list) else [found]
    return msgspec.json.encode({"Version": "2012-10-17", "Statement": statements}).decode()

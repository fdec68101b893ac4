"""The ARNs of IAM users and roles, and Vault's wildcards for them. Pure. Source: AWS's page "IAM identifiers"."""

import re
from typing import Final

from msgspec import Struct

from conclave.sdk import InvalidRequest

_NAME: Final = r"[\w+=,.@-]{1,128}"
# Two forms: arn:aws:iam::123456789012:role/some/path/NAME (also for a user or an instance profile), and the session of a
# role, arn:aws:sts::123456789012:assumed-role/NAME/SESSION.
_ARN: Final = re.compile(
    rf"arn:(?P<partition>aws[a-z-]{{0,16}}):(?:iam::(?P<account>\d{{12}}):(?P<kind>user|role|instance-profile)/"
    rf"(?:[!-~]{{1,510}}/)?(?P<name>{_NAME})|sts::(?P<assumed_in>\d{{12}}):assumed-role/(?P<role>{_NAME})/"
    rf"(?P<session>{_NAME}))",
    re.ASCII,
)


class Principal(Struct, frozen=True):
    """A user or a role.

    IAM can put a *path* before the name, as "team/" in `role/team/NAME`. It is not kept here, because the ARN of a role's
    session has none.
    """

    partition: str
    account: str
    kind: str  # "user", "role" or "instance-profile"
    name: str
    session: str = ""

    @property
    def account_prefix(self) -> str:
        """The start of the ARNs in its account."""
        return f"arn:{self.partition}:iam::{self.account}:"

    @property
    def canonical_arn(self) -> str:
        """Its ARN without path and session."""
        return f"{self.account_prefix}{self.kind}/{self.name}"


class Caller(Struct, frozen=True):
    """The signer of a login, according to STS.

    Attributes:
        unique_id: that of the user or role; one that is deleted and created again gets another.
    """

    arn: str
    unique_id: str
    principal: Principal


def principal_of(arn: str) -> Principal:
    """Parse an ARN.

    Raises:
        InvalidRequest: it is something else, such as an account's root user or a federated user.
    """
    found = _ARN.fullmatch(arn)
    if found is None:
        raise InvalidRequest(f'error parsing arn "{arn[:200]}": it names no IAM user, role or session of a role')
    if found["role"]:
        return Principal(found["partition"], found["assumed_in"], "role", found["role"], found["session"])
    return Principal(found["partition"], found["account"], found["kind"], found["name"])


def is_wildcard(bound: str) -> bool:
    """Tell whether an ARN to which a role of this auth method is bound is a pattern for `matches`."""
    return bound.endswith("*")


def matches(wildcard: str, arn: str) -> bool:
    """Compare a pattern that ends with `*`, as Vault does.

    A `*` counts only at the end and at the start, and alone it matches nothing.
    """
    if wildcard == "*":
        return False
    if wildcard.startswith("*"):
        return wildcard[1:-1] in arn
    return arn.startswith(wildcard[:-1])


def may_match(wildcard: str, principal: Principal) -> bool:
    """Tell whether a wildcard may match a principal, whose path is unknown. If not, IAM need not be asked for the path."""
    start = f"{principal.account_prefix}{principal.kind}/"  # the part of its ARN before the path
    # A wildcard that starts with `*`, or goes on after `start`, may depend on the path. Any other must match `start` itself.
    return wildcard != "*" and (wildcard.startswith(("*", start)) or matches(wildcard, start))

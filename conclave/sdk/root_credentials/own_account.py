"""The rule that no role hands out the account with which its mount logs in. Pure.

A reader of such a role would get the mount's rights, and a credential that `rotate-root` does not end. A role that rotates
the account would also lock the mount out. No setting turns the rule off.

An engine knows how to compare its accounts. It applies the rule in three places, because a role may be older than the
configuration, or imported: when a role is written, for each credential, and in `Engine.reviewed`.

    if is_among(role.username, config.username):
        raise own_account_error("username")
"""

from collections.abc import Mapping
from typing import Final

from conclave.sdk.engine.risks import Risk
from conclave.sdk.errors import InvalidRequest

OWN_ACCOUNT: Final = "a role cannot hand out or manage the mount's own account"
_PROBLEM: Final = (
    "it names the mount's own account, so its clients are refused, and earlier ones may have the mount's rights"
)


def is_among(account: str, *own: str) -> bool:
    """Tell whether an account is one of the mount's names, ignoring case. An empty name matches nothing."""
    return bool(account) and account.casefold() in map(str.casefold, own)


def own_account_error(field: str) -> InvalidRequest:
    """Return the refusal of a role whose `field` names the mount's own account."""
    return InvalidRequest(
        f"{OWN_ACCOUNT}, which its {field} names; use another account for the role or for the mount. "
        "To rotate the mount's credential, use its configuration"
    )


def own_account_risk(fields: Mapping[str, str] | None = None, *, path: str = "") -> Risk:
    """Return what `conclave report` says about a role that names the mount's own account, with a remedy.

    Without arguments, the remedy is to delete the role. With `fields`, it is a write of these fields to the role, or to
    `path`. Deleting a role may take something from the mount's account, such as its access key. In that case, pass the
    `path` of the configuration, and the fields that give the mount another account.
    """
    if fields:
        return Risk(_PROBLEM, fields, path=path)
    return Risk(_PROBLEM, verb="delete")

"""Keeps roles from issuing tokens of the service account with which the mount itself logs in to Kubernetes.

Such a token would give a client the mount's rights (`sdk/root_credentials/own_account.py`). Throughout, `token` is the
mount's own token. Its subject names the account: `system:serviceaccount:<namespace>:<name>`. Namespaces are Kubernetes'.

A role may allow namespaces by `*` or by a selector, and so include the mount's own. Such a role is still good for other
namespaces, so it can be written, and only its requests for the mount's account are refused.
"""

from collections.abc import Iterator

from conclave.engines.kubernetes.roles import Role
from conclave.sdk.engine.risks import Risk
from conclave.sdk.jwt import BadToken, read_token
from conclave.sdk.root_credentials.own_account import is_among, own_account_error, own_account_risk


def check_not_own(token: str, name: str, namespaces: list[str]) -> None:
    """Raise `InvalidRequest` if the service account `name`, in any of these namespaces, is the mount's own."""
    if _other_namespaces(token, name, namespaces) != namespaces:
        raise own_account_error("service_account_name")


def risks_of_account(token: str, role: Role) -> Iterator[Risk]:
    """Yield a finding, with its remedy, if a role lists both the name and the namespace of the mount's own account."""
    others = _other_namespaces(token, role.service_account_name, role.namespaces)
    if others == role.namespaces:
        return
    if others or role.namespace_selector:  # The role has other uses, so the remedy is to remove only that namespace.
        yield own_account_risk({"allowed_kubernetes_namespaces": ",".join(others)})
    else:
        yield own_account_risk()  # Without fields, the remedy is to delete the role.


def _other_namespaces(token: str, name: str, namespaces: list[str]) -> list[str]:
    """Return the namespaces, without the one in which the service account `name` is the mount's own."""
    try:
        subject = str(read_token(token).unproven_claims.get("sub"))
    except BadToken:  # A static token of the API server belongs to no service account.
        return namespaces
    return [each for each in namespaces if not is_among(f"system:serviceaccount:{each}:{name}", subject)]

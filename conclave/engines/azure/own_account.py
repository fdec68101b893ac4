"""Keeps roles from adding passwords to the application with which the mount itself logs in to Azure.

A client of such a role would get the mount's rights (`sdk/root_credentials/own_account.py`). A mount that logs in with a
managed identity has no application, so the rule never applies to it.
"""

from collections.abc import Iterator

from conclave.engines.azure.roles import ROLES, Role
from conclave.providers.azure.account import client_id_of
from conclave.sdk import Context
from conclave.sdk.engine.risks import Risk
from conclave.sdk.root_credentials.own_account import is_among, own_account_error, own_account_risk


def check_not_own(ctx: Context, role: Role) -> None:
    """Raise `InvalidRequest` if a role has the mount's application. `roles.resolved` must have set `application_id`."""
    if is_among(role.application_id, client_id_of(ctx)):
        raise own_account_error("application_object_id")


def risks_of_role(ctx: Context, name: str) -> Iterator[Risk]:
    """Yield a finding for `conclave report`, with its remedy, if a stored role has the mount's application."""
    role = ROLES.get(ctx, name)
    if role is None or not is_among(role.application_id, client_id_of(ctx)):
        return
    # The usual remedy is to delete the role. With `persist_app`, that would also delete the application, which the mount
    # needs. So the report proposes another account for the mount instead.
    if role.persist_app:
        yield own_account_risk({"client_id": "CLIENT_ID", "client_secret": "CLIENT_SECRET"}, path="config")
    else:
        yield own_account_risk()

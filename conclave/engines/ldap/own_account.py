"""Finds the static roles and libraries that would hand out the engine's own account, for reports of risks.

The engine logs in at the directory with that account, so whoever got its password would have the engine's rights
(`sdk/root_credentials/own_account.py`). A static role manages one account; a *library* lends several, each to one borrower
at a time. Each `Risk` names its remedy: a write of the given fields, or without fields a deletion.
"""

from collections.abc import Iterator

from conclave.engines.ldap.accounts import find, is_own
from conclave.engines.ldap.library import LIBRARIES
from conclave.engines.ldap.static_roles import STATIC_ROLES
from conclave.sdk import Context
from conclave.sdk.engine.risks import Risk
from conclave.sdk.root_credentials.own_account import own_account_risk


def risks_of_static_role(ctx: Context, name: str) -> Iterator[Risk]:
    """Yield a risk if a static role has the engine's account. The remedy is to delete the role."""
    role = STATIC_ROLES.get(ctx, name)
    if role and is_own(ctx, find(ctx.storage, role.username)):
        yield own_account_risk()


def risks_of_library(ctx: Context, name: str) -> Iterator[Risk]:
    """Yield a risk if a library has the engine's account. The remedy is to keep only its other accounts, if it has any."""
    library = LIBRARIES.get(ctx, name)
    if library is None:
        return
    others = [each for each in library.service_account_names if not is_own(ctx, find(ctx.storage, each))]
    if not others:
        yield own_account_risk()
    elif others != library.service_account_names:
        yield own_account_risk({"service_account_names": ",".join(others)})

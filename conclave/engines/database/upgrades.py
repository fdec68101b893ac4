"""Finds the stored connections and roles that this version rejects or reads differently than an earlier release.

The engine declares `CHECKED` for the reports (`sdk/engine/reports.py`). They list two kinds of roles:

* dynamic roles whose statements have a placeholder without a value (`unfilled.py`);
* static roles for the user with which their own connection logs in.
"""

from typing import Final

from conclave.engines.database.records import Connection, Role, StaticRole
from conclave.engines.database.rotation import has_same_user
from conclave.engines.database.unfilled import check_role
from conclave.sdk import InvalidRequest, Storage
from conclave.sdk.engine.reports import Checked, roles_in
from conclave.sdk.root_credentials.own_account import OWN_ACCOUNT


def _with_connection(storage: Storage, role: StaticRole) -> tuple[StaticRole, Connection | None]:
    return role, storage.get(f"config/{role.db_name}", Connection)


def _check_user(gathered: tuple[StaticRole, Connection | None]) -> None:
    role, connection = gathered
    if connection and has_same_user(role, used=connection, connection=connection):
        raise InvalidRequest(f"{OWN_ACCOUNT}; a MySQL role for the same name at another host still rotates")


_STATIC_ROLES: Final = roles_in("static-role/", area="static-roles/")
CHECKED: Final = (
    Checked(roles_in("role/", area="roles/"), Role, check=check_role),
    Checked(_STATIC_ROLES, StaticRole, check=_check_user, gather=_with_connection),
)

"""Finds the stored roles that this version rejects or reads differently than an earlier release."""

from typing import Final

from conclave.engines.ldap.accounts import check_not_own, find
from conclave.engines.ldap.config import Config
from conclave.engines.ldap.dynamic_roles import REPORTED_ROLES, Role
from conclave.engines.ldap.library import REPORTED_LIBRARIES, Library
from conclave.engines.ldap.static_roles import REPORTED_STATIC_ROLES, StaticRole
from conclave.sdk import Storage
from conclave.sdk.connectors.usernames import check_template
from conclave.sdk.engine.reports import Checked


def _check_role(role: Role) -> None:
    for template in (role.username_template, role.creation_ldif, role.deletion_ldif, role.rollback_ldif):
        check_template(template, {"utf16le": lambda text: f"{text}{text}"})  # Only the length matters.


def _accounts(storage: Storage, owner: StaticRole | Library) -> tuple[object, ...]:
    names = owner.service_account_names if isinstance(owner, Library) else [owner.username]
    return storage.get("config", Config), *(find(storage, name) for name in names)


CHECKED: Final = (
    Checked(REPORTED_ROLES, Role, _check_role),
    Checked(REPORTED_STATIC_ROLES, StaticRole, lambda found: check_not_own(*found), gather=_accounts),
    Checked(REPORTED_LIBRARIES, Library, lambda found: check_not_own(*found), gather=_accounts),
)

"""Finds the stored roles that this version rejects or reads differently than an earlier release.

`CHECKED` declares one check for each kind of record; `Checked` says how they run. A dynamic role fails if one of its
templates exceeds the limits of rendering. A static role or a library fails if it manages the account that the engine itself
logs in with.
"""

from typing import Final

from conclave.engines.ldap.accounts import Account, check_not_own, find
from conclave.engines.ldap.config import Config
from conclave.engines.ldap.dynamic_roles import REPORTED_ROLES, Role
from conclave.engines.ldap.library import REPORTED_LIBRARIES, Library
from conclave.engines.ldap.static_roles import REPORTED_STATIC_ROLES, StaticRole
from conclave.sdk import Storage
from conclave.sdk.connectors.usernames import check_template
from conclave.sdk.engine.reports import Checked

type _ConfigAndAccounts = tuple[Config | None, list[Account | None]]


def _check_role(role: Role) -> None:
    # Only the length of a template's result matters. So a function that doubles its text stands in for `utf16le`.
    for template in (role.username_template, role.creation_ldif, role.deletion_ldif, role.rollback_ldif):
        check_template(template, {"utf16le": lambda text: f"{text}{text}"})


def _config_and_accounts(storage: Storage, owner: StaticRole | Library) -> _ConfigAndAccounts:
    names = owner.service_account_names if isinstance(owner, Library) else [owner.username]
    return storage.get("config", Config), [find(storage, name) for name in names]


def _check_accounts(gathered: _ConfigAndAccounts) -> None:
    config, accounts = gathered
    check_not_own(config, *accounts)


CHECKED: Final = (
    Checked(REPORTED_ROLES, Role, _check_role),
    Checked(REPORTED_STATIC_ROLES, StaticRole, _check_accounts, gather=_config_and_accounts),
    Checked(REPORTED_LIBRARIES, Library, _check_accounts, gather=_config_and_accounts),
)

"""Finds the stored roles that this version rejects or reads differently than an earlier release."""

from typing import Final

from conclave.engines.ldap.dynamic_roles import REPORTED_ROLES, Role
from conclave.sdk.connectors.usernames import check_template
from conclave.sdk.engine.reports import Checked


def _check_role(role: Role) -> None:
    for template in (role.username_template, role.creation_ldif, role.deletion_ldif, role.rollback_ldif):
        check_template(template, {"utf16le": lambda text: f"{text}{text}"})  # Only the length matters.


CHECKED: Final = Checked(REPORTED_ROLES, Role, _check_role)

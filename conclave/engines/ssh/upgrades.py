"""Finds the stored roles that this version rejects or reads differently than an earlier release."""

from typing import Final

from conclave.engines.ssh.roles import REPORTED_ROLES, Role
from conclave.sdk import Feature, InvalidRequest
from conclave.sdk.engine.reports import Checked
from conclave.sdk.fields.role_templates import check_template_counts


def _check_role(role: Role) -> None:
    check_template_counts(role)
    for_users = role.allow_user_certificates and role.allowed_users == "*" and not role.default_user
    for_hosts = role.allow_host_certificates and role.allowed_domains == "*"
    if (for_users or for_hosts) and not role.allow_empty_principals:
        raise InvalidRequest("requests without valid_principals need allow_empty_principals")


CHECKED: Final = Checked(REPORTED_ROLES, Role, _check_role, until=Feature.VAULT_FIELDS)

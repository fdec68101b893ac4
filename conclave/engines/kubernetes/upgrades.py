"""Finds the stored roles that this version rejects or reads differently than an earlier release."""

from conclave.engines.kubernetes.roles import Role, parsed_rules
from conclave.sdk.connectors.kubernetes_objects import checked_selector
from conclave.sdk.connectors.usernames import check_template


def check_role(role: Role) -> None:
    """Raise the error that a request for credentials would get."""
    if role.namespace_selector and role.selector is None:
        checked_selector(role.namespace_selector)
    if role.generated_role_rules and role.rules is None:
        parsed_rules(role.generated_role_rules)
    check_template(role.name_template)

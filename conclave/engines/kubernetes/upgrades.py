"""Finds the stored roles that this version rejects or reads differently than an earlier release.

Such a role would only fail at the next request for credentials. So the engine declares `check_role` for reports
(`Checked` in `sdk/engine/reports.py`), which call it for each role and show its error.
"""

from conclave.engines.kubernetes.roles import Role, parsed_rules
from conclave.sdk.connectors.kubernetes_objects import checked_selector
from conclave.sdk.connectors.usernames import check_template


def check_role(role: Role) -> None:
    """Raise the error that a request for credentials would get."""
    # `selector` and `rules` are the parsed forms of two texts. A role from an older release has only the texts, which each
    # request must then parse.
    if role.namespace_selector and role.selector is None:
        checked_selector(role.namespace_selector)
    if role.generated_role_rules and role.rules is None:
        parsed_rules(role.generated_role_rules)
    check_template(role.name_template)

"""The reports of a vault in memory about the providers of its auth methods."""

from tests.clients import Client


def unhealthy(vault: Client) -> list[str]:
    """Return the types of auth methods that `sys/health` names."""
    return list(vault.data("sys/health", token="").get("unhealthy_login_providers", []))

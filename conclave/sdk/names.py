"""Names that the API fixes, and the names by which entities are shown; for engines and the core alike."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

ROOT: Final = "root"
"""The policy that permits everything."""
DEFAULT: Final = "default"
"""The policy that tokens get unless their role excludes it."""
ROOT_NAME: Final = "root"
"""The name and id of the root namespace in responses."""
AUTH_PREFIX: Final = "auth/"
"""The start of each auth method's path."""
GRANT_POLICIES: Final = "grant-"
GRANT_GROUPS: Final = "grants-"
"""The starts of the names that `access grant` gives to its policies, and to the groups that assign them."""
GRANT_POLICY: Final = re.compile(GRANT_POLICIES + ".*-[0-9a-f]{8}(-approvers)?")
"""The whole name of such a policy."""
METHODS_WITH_GROUPS: Final = frozenset({"github", "jwt", "ldap", "oidc", "okta"})
"""The types of auth methods whose logins report a provider's groups."""
GENERATED_NAME: Final = re.compile(r"entity[_-][0-9a-f]{8}(?:[0-9a-f-]{28})?(?:\.\w+)?")
"""The name of an entity that a login has created: here, in Vault or in OpenBao."""


def display_name(name: str, aliases: Iterable[Mapping[str, Any]]) -> str:
    """Return what people call an entity: the name that it was given, or else its first login, as "alice (ldap)".

    Each alias has `name`, `mount_path`, `mount_type` and perhaps `metadata`, as in the API. The result may not be unique.
    """
    if not GENERATED_NAME.fullmatch(name):
        return name
    for alias in aliases:
        if login := login_name(alias):
            return f"{login} ({table_path_of(alias['mount_path']).rstrip('/')})"
    return name


def login_name(alias: Mapping[str, Any]) -> str:
    """Return the name by which an alias may be shown; empty if there is none.

    The alias of an AppRole is named by its role ID, which can be a whole credential, so the role's name is shown instead.
    An alias without a `mount_type` is not shown.
    """
    if alias.get("mount_type") == "approle":
        return str((alias.get("metadata") or {}).get("role_name", ""))
    return str(alias["name"]) if alias.get("mount_type") else ""


def table_path_of(path: str) -> str:
    """Return the path of a mount as `sys/auth` or `sys/mounts` lists it: "approle/" for "auth/approle/"."""
    return path.removeprefix(AUTH_PREFIX)

"""Checks that this cluster has no data in the way of an import of Vault's or OpenBao's snapshot.

The cluster's tokens, key shares and audit devices stay in force, and so does everything else that the snapshot does not
touch. An object that the import would overwrite or mix with is an *obstacle*, and a single one prevents the whole import.
Each step of the import (`translation.py`) adds the obstacles that it finds, and one message names them.
"""

from typing import Final

from conclave.core.routing.mounts import IDENTITY_PATH, TOKEN_PATH, MountTable
from conclave.core.state.view import AREA_IDENTITY, AREA_MOUNTS
from conclave.importing.context import Import
from conclave.sdk.errors import InvalidRequest

NAMED_MAX: Final = 10
"""Obstacles in one message."""

_IDENTITIES: Final = {"entity/": "the entities", "group/": "the groups", "mfa/": "the methods of login MFA"}


class Obstacles:
    """Collects the objects of the cluster that are in the way."""

    def __init__(self) -> None:
        self._found: dict[str, None] = {}  # a set that keeps its order

    def add(self, name: str) -> None:
        """Add an object: "the policy app"."""
        self._found[name] = None

    def check(self) -> None:
        """Raise `InvalidRequest` if there is any."""
        if not self._found:
            return
        names = list(self._found)
        more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
        raise InvalidRequest(
            f"this cluster has data in the way of the import: {', '.join(names[:NAMED_MAX])}{more}; "
            "remove it, or import into a new cluster; nothing has changed"
        )


def find_identities_and_roles(run: Import, obstacles: Obstacles) -> None:
    """Add the obstacles in `identity/` and `auth/token/`, whose storage the import shares with the cluster."""
    view = run.view
    table = MountTable(run.view.area(AREA_MOUNTS))
    identity = table.at(IDENTITY_PATH)
    token = table.at(TOKEN_PATH)
    assert identity is not None, "identity/ is always mounted"
    assert token is not None, "and so is auth/token/"
    for directory, name in _IDENTITIES.items():
        if view.area(AREA_IDENTITY).exists(directory):
            obstacles.add(name)
    if view.mount_storage(identity.uuid).exists("oidc/"):
        obstacles.add("the records below identity/oidc")
    # A token role is in the way only if the snapshot has one with the same name.
    for name in view.mount_storage(token.uuid).list("role/"):
        if run.source.get(f"sys/token/roles/{name}") is not None:
            obstacles.add(f"the token role {name}")

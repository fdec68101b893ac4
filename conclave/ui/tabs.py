"""The tabs of a mount. Their pages come from several packages of `ui/pages/`, and share one header. Pure."""

from typing import Final, NamedTuple

from conclave.ui.client import Permissions
from conclave.ui.mounts import Mount
from conclave.ui.navigation import POLICIES


class Tab(NamedTuple):
    """A link in the header of a mount's pages.

    Attributes:
        needs: the capabilities that the token must have for the link to be shown.
        view: the query parameter `view`, which selects one of several pages at the same path.
        needs_at: the path at which the token needs those capabilities; empty for `path`.
    """

    label: str
    path: str = ""
    needs: tuple[str, ...] = ()
    view: str = ""
    needs_at: str = ""

    def is_allowed(self, permissions: Permissions) -> bool:
        return all(permissions.allows(self.needs_at or self.path, each) for each in self.needs)

    def is_at(self, path: str, view: str) -> bool:
        return (self.path.rstrip("/"), self.view) == (path.rstrip("/"), view)


_OVERVIEW: Final = Tab("Overview")
_ROLES: Final = Tab("Roles", "roles/", ("list",))
_ISSUERS: Final = Tab("Issuers", "issuers/", ("list",))
_ALL: Final = Tab("All settings", view="api")
_MEMBERS: Final = Tab("Members", needs=("list",), view="members", needs_at=POLICIES)
_TABS: Final = {
    "cubbyhole": (Tab("Secrets"),),
    "database": (
        _OVERVIEW,
        _ROLES,
        Tab("Static roles", "static-roles/", ("list",)),
        Tab("Connections", "config/", ("list",)),
        _ALL,
    ),
    "identity": (),
    "kv": (Tab("Secrets"), _MEMBERS),
    "kv-v2": (Tab("Secrets"), _MEMBERS, Tab("Configuration", "config", ("read",))),
    "pki": (_OVERVIEW, _ROLES, _ISSUERS, Tab("Keys", "keys/", ("list",)), _ALL),
    "ssh": (_OVERVIEW, _ROLES, _ISSUERS, _ALL),
    "system": (),
    "totp": (Tab("Keys"), _ALL),
    "transit": (Tab("Keys"), _ALL),
}
"""By `Mount.kind`, with paths below the mount. Any other kind has only the overview."""


def tabs_of(mount: Mount) -> list[Tab]:
    """Return the tabs of a mount, with whole paths."""
    tabs = [tab._replace(path=mount.path + tab.path) for tab in _TABS.get(mount.kind, (_OVERVIEW,))]
    if tabs and mount.kind != "cubbyhole":
        tabs.append(Tab("Mount settings", mount.tuning_path, ("read", "sudo") if mount.is_auth else ("read",)))
    return tabs

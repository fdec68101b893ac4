"""The sidebar: the mounts that a token sees, and the areas that it may use. Pure."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from conclave.system.routes.mount_lists import APPROVALS_COUNTED_MAX
from conclave.ui.client import Permissions
from conclave.ui.mounts import Mount

MOUNTS_SHOWN_MAX: Final = 10
"""Limit of the secrets engines in the sidebar. The start page lists all of them."""
HIDDEN_KINDS: Final = ("system", "identity")
"""Each of these kinds has one mount, which is not shown among the secrets engines."""

CHANGES_PATH: Final = "sys/internal/ui/changes"
"""The stream of events for an open page."""
EVENT_ROUTES: Final = ("sys/events/subscribe/*", "sys/events/subscribe/kv*")
"""The paths at which a page may subscribe to events, in the order of preference."""
MOUNT_EVENTS: Final = ("sys/mounts/*", "sys/auth/*")
"""The paths of the events that change the sidebar."""

AUDIT_SEARCH: Final = "sys/audit-search"
PEOPLE: Final = "identity/entity/id/"
PERSON: Final = "sys/access/show"
POLICIES: Final = "sys/policies/acl/"
WHO: Final = "sys/access/who"
RECOVERY_PATH: Final = "sys/recovery"
BACKUPS_PATH: Final = "sys/guides/backups"
LOADED_SNAPSHOTS: Final = "sys/storage/raft/snapshot-load/"
ARCHIVES: Final = "sys/storage/raft/snapshot-auto/config/"
NEW_ARCHIVE: Final = ARCHIVES + "offsite"
"""A token that may write this path is offered the setup of backups."""


class Entry(NamedTuple):
    """A link, shown if the token has a capability at one of some API paths, or always if there are none."""

    label: str
    icon: str
    path: str
    needs: tuple[tuple[str, str], ...] = ()  # pairs of an API path and a capability; one of them is enough
    covers: tuple[str, ...] = ()  # other paths below which it is the current entry
    is_only_in_root: bool = False  # namespaces do not have it
    badge: str = ""


APPROVALS: Final = Entry("Approvals", "check", "sys/control-group/requests/")
SECTIONS: Final = {
    "Tasks": (
        APPROVALS,
        Entry(
            "Guided setups",
            "plus",
            "sys/guides",
            needs=tuple(
                (path, "update") for path in ("identity/group", "sys/auth/oidc", "sys/mounts/pki", NEW_ARCHIVE)
            ),
        ),
    ),
    "Access": (
        Entry(
            "People",
            "person",
            PEOPLE,
            needs=((PEOPLE, "list"), ("identity/entity/name/", "list"), (PERSON, "read")),
            covers=("identity/entity", PERSON, "sys/access/revoke"),
        ),
        Entry(
            "Groups",
            "people",
            "identity/group/id/",
            needs=(("identity/group/id/", "list"), ("identity/group/name/", "list")),
            covers=("identity/group",),
        ),
        Entry("Policies", "shield", POLICIES, needs=((POLICIES, "list"),), covers=("sys/policies/",)),
        Entry("Auth methods", "door", "sys/auth", needs=(("sys/auth", "read"),), covers=("auth/",)),
        Entry(
            "Tokens",
            "ticket",
            "auth/token/accessors/",
            needs=(("auth/token/accessors/", "list"), ("auth/token/create", "update"), ("auth/token/lookup", "update")),
            covers=("auth/token/",),
        ),
        Entry(
            "Leases",
            "clock",
            "sys/leases/lookup/",
            # The default policy has a rule for exactly `sys/leases/lookup`. It can keep a token from listing the top level,
            # although the token may list everything below. So a folder below is tested, too.
            needs=(("sys/leases/lookup/", "list"), ("sys/leases/lookup/auth/", "list")),
            covers=("sys/leases/",),
        ),
    ),
    "System": (
        Entry("Cluster", "cluster", "sys/cluster", is_only_in_root=True),
        Entry("Recovery", "history", RECOVERY_PATH, needs=((LOADED_SNAPSHOTS, "list"),), is_only_in_root=True),
        Entry("Namespaces", "layers", "sys/namespaces/", needs=(("sys/namespaces/", "list"),)),
        Entry("Report", "file", "sys/reports/findings", covers=("sys/reports/",)),
        Entry("Audit search", "eye", AUDIT_SEARCH, needs=((AUDIT_SEARCH, "sudo"),), is_only_in_root=True),
        Entry("Tools", "tool", "sys/tools", covers=("sys/wrapping/",)),
        Entry("Settings", "sliders", "sys/", needs=(("sys/mounts", "read"),)),
    ),
}
NEEDED_PATHS: Final = [path for entries in SECTIONS.values() for entry in entries for path, _ in entry.needs]
"""The paths at which `context.py` queries the token's capabilities, so that `sidebar` can test each entry's `needs`."""

_ICONS: Final = {
    "aws": "cloud",
    "azure": "cloud",
    "consul": "share",
    "cubbyhole": "box",
    "database": "database",
    "gcp": "cloud",
    "kv": "key",
    "kv-v2": "key",
    "nomad": "cluster",
    "pki": "certificate",
    "ssh": "terminal",
    "totp": "clock",
    "transit": "lock",
}


def secrets_engines(mounts: Sequence[Mount]) -> list[Mount]:
    """Return the mounts that people keep or get secrets in."""
    return [mount for mount in mounts if not mount.is_auth and mount.kind not in HIDDEN_KINDS]


def icon_of(mount: Mount) -> str:
    return "door" if mount.is_auth else _ICONS.get(mount.kind, "box")


def sidebar(
    mounts: Sequence[Mount], permissions: Permissions, *, is_in_root: bool, approvals: int = 0
) -> dict[str, list[Entry]]:
    """Return the entries of each section that has any. `approvals` requests wait for the person."""
    all_engines = Entry("All engines", "grid", "", covers=("sys/mounts/", "sys/search/"))
    engines = [
        Entry(mount.path, icon_of(mount), mount.path, covers=(mount.tuning_path,))
        for mount in secrets_engines(mounts)[:MOUNTS_SHOWN_MAX]
    ]
    sections = {"Tasks": [], "Secrets": [all_engines, *engines]}  # "Tasks" is filled below, but is shown first.
    for title, entries in SECTIONS.items():
        shown = [entry for entry in entries if _is_shown(entry, permissions, is_in_root=is_in_root)]
        sections[title] = [entry._replace(badge=_badge(approvals)) if entry is APPROVALS else entry for entry in shown]
    return {title: entries for title, entries in sections.items() if entries}


def _is_shown(entry: Entry, permissions: Permissions, *, is_in_root: bool) -> bool:
    if entry.is_only_in_root and not is_in_root:
        return False
    if not entry.needs:
        return True
    return any(permissions.allows(path, capability) for path, capability in entry.needs)


def _badge(approvals: int) -> str:
    if approvals >= APPROVALS_COUNTED_MAX:
        return f"{approvals}+"
    return str(approvals) if approvals else ""


def current(sections: dict[str, list[Entry]], path: str) -> Entry | None:
    """Return the entry that a page belongs to: the one with the longest matching prefix."""
    matches: list[tuple[int, Entry]] = []
    for entries in sections.values():
        for entry in entries:
            matches += [(len(prefix), entry) for prefix in (entry.path, *entry.covers) if _is_below(path, prefix)]
    if not matches:
        return None
    _, best = max(matches)
    return best


def _is_below(path: str, prefix: str) -> bool:
    if not prefix:  # The start page has the empty path, and covers no other page with it.
        return not path
    return f"{path}/".startswith(prefix)


def events_route(permissions: Permissions) -> str:
    """Return the path at which the token may subscribe to events; "" if there is none.

    It is also "" if the token may not query its capabilities, because trying would fill the audit log with denials.
    """
    return next((path for path in EVENT_ROUTES if permissions.is_known and permissions.allows(path, "read")), "")

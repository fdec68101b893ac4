"""Stores the grants of a namespace, and finds them by name, subject or path. Their mounts may be in the namespaces below it.

A *grant* gives a *subject* (an entity, a group or a role) access to one object of a mount, and can demand an *approval* for
that access (`records.py`). The storage has these paths:

    grant/<name>                                      the record
    grant_of/<id of a subject>/<name>                 for the tokens of that subject; also `<name>-approvers`
    grant_at/<mount uuid>/_<segment>/…/here/<name>    by the path of its object, in lower case
    grant_mount/<mount uuid>                          the mount's path in its own namespace
    grant_copy/<mount uuid>/<mount uuid>              in the root namespace: the second was recovered from the first
    grant_role/<mount uuid>/<role>                    a random value, once a role of that name has been deleted
    grant_text/<name>                                 its document in release 0.6.0, for the report on the upgrade
    grant_no_former                                   present if no policy is such a document (`former.py`)

In `grant_at`, each segment of the path starts with `_`, so that none can be taken for `here`. A grant on `shop/db` is at
`grant_at/<mount uuid>/_shop/_db/here/<name>`.

All records are in the directory `AREA_IDENTITY`. A grant is *void* once it has expired, or its mount is gone. It then permits
nothing, and a background job deletes it. So disabling or moving a mount takes one small step, however many grants it has.
Only an approval outlasts a disabled mount, or a deleted role or key, in case that is recovered from an older snapshot.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import structs

from conclave.core.events.emitting import emit
from conclave.core.grants.records import Grant
from conclave.core.identity.entities import GRANTS_OF
from conclave.core.identity.groups import GENERATION, Groups
from conclave.core.policy.rules import APPROVERS, Policy
from conclave.core.routing.mounts import Mount, MountTable
from conclave.core.state.clock import after_steps
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import AREA_IDENTITY, AREA_MOUNTS, StateView
from conclave.crypto.primitives import hash_base62
from conclave.sdk.listing import all_paths
from conclave.sdk.names import GRANT_POLICY

ROLE_DIRECTORIES: Final = dict.fromkeys(("aws", "azure", "gcp", "jwt", "kubernetes", "oidc"), "role/") | {
    "cert": "certs/"
}
"""The types of auth methods in which many clients log in with one role, each with the start of a role's path. Such a role
can be the subject of a grant."""
DELETED_GROUP: Final = "a deleted group"
_ROLE_ID_CHARACTERS: Final = 20


class Place(NamedTuple):
    """Where the mount of a grant is now."""

    view: StateView  # of the mount's namespace
    mount: Mount
    start: str  # its path from the grant's namespace


class Grants:
    """The grants of a view's namespace. Get a new one after a change of mounts."""

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._storage = view.area(AREA_IDENTITY)
        self._places: dict[str, Place | None] = {}

    # -- finding --

    @property
    def is_empty(self) -> bool:
        return not self._storage.exists("grant/")

    def get(self, name: str) -> Grant | None:
        """Return a grant by its name, even a void one."""
        return self._storage.recall(f"grant/{name}", Grant) if _is_name(name) else None

    def all(self) -> Iterator[Grant]:
        """Yield all grants, unordered. They are read in pieces."""
        return filter(None, map(self.get, self.names()))

    def names(self) -> Iterator[str]:
        """Yield the names of `all`."""
        return all_paths(self._storage, "grant")

    def count_at(self, mount_uuid: str, path: str, limit: int) -> int:
        """Return the number of the grants `at` a path, up to a limit."""
        return self._storage.directory.count(_directory(mount_uuid, _segments(path)) + "here/", limit=limit)

    def names_of(self, subject_id: str) -> list[str]:
        """Return the names of a subject's grants, and of its rights to approve."""
        directory = f"{GRANTS_OF}{subject_id}/"
        return self._storage.list(directory) if self._storage.exists(directory) else []  # A listing costs more.

    def of(self, subject_id: str) -> list[Grant]:
        """Return the grants of a subject."""
        return list(filter(None, map(self.get, self.names_of(subject_id))))

    def at(self, mount_uuid: str, path: str) -> Iterator[Grant]:
        """Yield the grants at a path within a mount, in any case, and with or without a last slash."""
        return self._indexed(_directory(mount_uuid, _segments(path)) + "here/")

    def near(self, mount_uuid: str, path: str) -> Iterator[Grant]:
        """Yield those `at` a path, above it and below it."""
        segments = _segments(path)
        for depth in range(len(segments)):
            yield from self._indexed(_directory(mount_uuid, segments[:depth]) + "here/")
        yield from self._indexed(_directory(mount_uuid, segments))

    def _indexed(self, directory: str) -> Iterator[Grant]:
        names = (path.rpartition("/")[2] for path in all_paths(self._storage, directory))
        return filter(None, map(self.get, names))

    def role_id(self, mount_uuid: str, role_name: str) -> str:
        """Return the id of a role as the subject of grants.

        The id changes when the role is deleted (`retire_role`). So its tokens do not get the grants of a later role with the
        same name.
        """
        role = f"{mount_uuid}/{role_name.lower()}"
        salt = self._storage.recall(f"grant_role/{role}", bytes) or b""
        return hash_base62(f"{role}/{salt.hex()}", "conclave-role", _ROLE_ID_CHARACTERS)

    def former_text(self, name: str) -> str:
        """Return the document that a grant had in release 0.6.0; empty if there is none."""
        return (self._storage.get(f"grant_text/{name}") or b"").decode()

    @property
    def has_former_texts(self) -> bool:
        return self._storage.exists("grant_text/")

    # -- what a grant means now --

    def place_of(self, grant: Grant) -> Place | None:
        """Return where a grant's mount is; None if it is gone, or has left the namespace and those below."""
        if grant.mount_uuid not in self._places:
            self._places[grant.mount_uuid] = self._find_mount(grant.mount_uuid)
        return self._places[grant.mount_uuid]

    def _find_mount(self, mount_uuid: str) -> Place | None:
        # This reads the mount's record instead of asking the router. A cached ACL is checked against the records that it came
        # from, and could not tell whether the router's answer is still true.
        path = self._storage.recall(f"grant_mount/{mount_uuid}", bytes)
        home = view_of_mount(self._view, mount_uuid)
        here = self._view.namespace
        mount = MountTable(home.area(AREA_MOUNTS)).at(path.decode()) if path else None
        if mount is None or mount.uuid != mount_uuid or not home.namespace.is_within(here.id):
            return None
        return Place(home, mount, home.namespace.path.removeprefix(here.path) + mount.path)

    def end_ns(self, grant: Grant) -> int:
        """Return when a grant expires, corrected for jumps of the wall clock (`cluster/clock_steps.py`); 0 for never."""
        return after_steps(self._view, grant.expires_ns, grant.granted_ns)

    def is_void(self, grant: Grant) -> bool:
        """Tell whether a grant has expired, or lost its mount."""
        return 0 < self.end_ns(grant) <= self._view.now_ns or self.place_of(grant) is None

    def keeps_approval(self, grant: Grant) -> bool:
        """Tell whether a grant has an approval that stays when its subject, object or mount is deleted.

        An approval does not stay if its mount has moved out of the namespace: `leave_mount` has then deleted `grant_mount`.
        """
        return grant.has_approval and self._storage.exists(f"grant_mount/{grant.mount_uuid}")

    def copies_of(self, mount_uuid: str) -> Iterator[str]:
        """Yield the ids of the mounts that were recovered from one, and from those."""
        for copy in self._view.root.area(AREA_IDENTITY).list(f"grant_copy/{mount_uuid}/"):
            yield copy
            yield from self.copies_of(copy)

    def approvers_of(self, grant: Grant) -> str:
        """Return the name of a grant's approvers; empty if it has no approval."""
        if not grant.has_approval:
            return ""
        group = Groups(self._storage, self._view.random, self._view.now_ns).head(grant.approvers_id)
        return DELETED_GROUP if group is None else group.name

    def policy(self, name: str) -> Policy | None:
        """Return the rules of a grant or of its approvers, even after its expiry; None if there are none."""
        grant = self.get(name.removesuffix(APPROVERS))
        place = self.place_of(grant) if grant else None
        if grant is None or place is None:
            return None
        if name == grant.name:
            return grant.policy(place.start, self.approvers_of(grant), self.end_ns(grant))
        return grant.approvers_policy(self.end_ns(grant)) if grant.has_approval else None

    # -- changing --

    def put(self, grant: Grant, mount: Mount, former_text: str = "") -> None:
        """Store a new grant on a mount, or replace the one with its name."""
        if before := self.get(grant.name):
            self._remove(before)
        self._storage.put(f"grant/{grant.name}", grant)
        for path in _index_paths(grant):
            self._storage.put(path, b"")
        self._storage.put(f"grant_mount/{mount.uuid}", mount.path.encode())
        if former_text:
            self._storage.put(f"grant_text/{grant.name}", former_text.encode())
        self._changed()
        emit(self._view, "policy/write", f"sys/policies/acl/{grant.name}", name=grant.name, version=1)

    def end_rights(self, grant: Grant) -> None:
        """Let only the approval of a grant remain. Its mount may be gone."""
        self._storage.put(f"grant/{grant.name}", grant.without_rights())
        self.drop_former_text(grant.name)
        self._changed()
        emit(self._view, "policy/write", f"sys/policies/acl/{grant.name}", name=grant.name, version=1)

    def set_aside(self, grant: Grant, mount: Mount) -> None:
        """End a grant on a deleted role or key, but keep its approval for a recovery from an older snapshot.

        The approval moves to a made-up mount, which is noted as a copy of the real one, so that `copies_of` leads to it. No
        such mount exists, so the grant is void, and a new role or key with the same name needs no approval.
        """
        absent = structs.replace(mount, uuid=f"{mount.uuid}-deleted")
        self.delete(grant)
        self.put(structs.replace(grant.without_rights(), mount_uuid=absent.uuid), absent)
        self.note_copy(mount.uuid, absent.uuid)

    def note_copy(self, mount_uuid: str, copy_uuid: str) -> None:
        """Remember that a mount was recovered from another."""
        self._view.root.area(AREA_IDENTITY).put(f"grant_copy/{mount_uuid}/{copy_uuid}", b"")

    def delete(self, grant: Grant) -> None:
        """End a grant, and its approvers' right."""
        self._remove(grant)
        if not self._storage.exists(f"grant_at/{grant.mount_uuid}/"):
            self._storage.delete(f"grant_mount/{grant.mount_uuid}")
        self._changed()
        emit(self._view, "policy/delete", f"sys/policies/acl/{grant.name}", name=grant.name)

    def _remove(self, grant: Grant) -> None:
        for path in (f"grant/{grant.name}", f"grant_text/{grant.name}", *_index_paths(grant)):
            self._storage.delete(path)

    def drop_former_text(self, name: str) -> None:
        self._storage.delete(f"grant_text/{name}")

    def follow_mount(self, mount: Mount) -> None:
        """Let the grants on a mount follow it to its new path."""
        if self._storage.exists(f"grant_mount/{mount.uuid}"):
            self._storage.put(f"grant_mount/{mount.uuid}", mount.path.encode())
            self._changed()

    def leave_mount(self, mount_uuid: str) -> None:
        """Make the grants on a mount void, even if it comes back to this namespace."""
        if self._storage.delete(f"grant_mount/{mount_uuid}"):
            self._changed()

    def retire_role(self, mount_uuid: str, role_name: str) -> None:
        """Give the next role with the name of a deleted one another id."""
        self._storage.put(f"grant_role/{mount_uuid}/{role_name.lower()}", self._view.random(8))

    def _changed(self) -> None:
        # A new value changes the version of `AREA_IDENTITY`, so cached results from it are outdated (`state/derived.py`).
        self._storage.put(GENERATION, self._view.random(8))


def _is_name(text: str) -> bool:
    return "/" not in text and GRANT_POLICY.fullmatch(text) is not None


def _segments(path: str) -> list[str]:
    return path.lower().removesuffix("/").split("/") if path else []


def _directory(mount_uuid: str, segments: list[str]) -> str:
    return f"grant_at/{mount_uuid}/" + "".join(f"_{each}/" for each in segments)


def _index_paths(grant: Grant) -> Iterator[str]:
    yield f"{GRANTS_OF}{grant.subject.id}/{grant.name}"
    yield f"{_directory(grant.mount_uuid, _segments(grant.path))}here/{grant.name}"
    if grant.approvers_id:
        yield f"{GRANTS_OF}{grant.approvers_id}/{grant.approvers_name}"

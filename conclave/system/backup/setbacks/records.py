"""Tells the operator what a restore sets back, from the records in which the live state and the snapshot differ.

Throughout, `now` is the live state, and `then` is the snapshot. `differences.py` finds the differing records, and the results
go into `Setbacks`, the report. Two things happen to a record:

* It is *attributed*: counted under the API path of its mount or area. An *area* is a part of the core's own storage, such as
  the policies.
* It is *named* in the report if it matters outside the cluster, as does a revoked certificate that becomes valid again.
  Engines declare which of their records these are (`Engine.compared`, `Engine.searchable`).

Each area or mount has one iterator of differing paths, which serves both jobs. Advancing it attributes a record, and its
consumer names the record. If the naming ends early, the rest of the iterator is still counted (`_part`).

The work is a generator of short steps (`walks.py`). `yield None` ends a step, and `yield mount` has that mount's engine
imported before the next step. In an iterator of paths, None also only ends a step.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final
from urllib.parse import unquote

from conclave.core.identity.entities import Entity
from conclave.core.identity.mfa import MfaRecords
from conclave.core.request.activity import AREA_ACTIVITY
from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.routing.namespaces import Namespace
from conclave.core.state import view as areas
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import StateView
from conclave.sdk.auth.named_roles import RoleMethod
from conclave.sdk.engine import Engine
from conclave.sdk.engine.reports import Stored
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.records import Records
from conclave.sdk.search import Searchable
from conclave.system.backup.dropped_leases import with_key
from conclave.system.backup.setbacks.differences import Differences
from conclave.system.backup.setbacks.report import Kind, Setbacks
from conclave.system.backup.setbacks.walks import Steps, all_namespaces, tolerating

# The API path under which the records of each area are counted. Every namespace has these areas; the root has further ones.
_NAMESPACE_PATHS: Final = {
    areas.AREA_MOUNTS: "sys/mounts/",
    areas.AREA_POLICIES: "sys/policies/",
    areas.AREA_IDENTITY: "identity/",
    areas.AREA_TOKENS: "auth/token/",
    areas.AREA_LEASES: "sys/leases/",
}
_ROOT_PATHS: Final = {
    areas.AREA_CLUSTER: "sys/",
    areas.AREA_SETTINGS: "sys/",
    areas.AREA_NAMESPACES: "sys/namespaces/",
    areas.AREA_UNSEALED: "sys/namespaces/",
    areas.AREA_AUDIT: "sys/audit/",
    areas.AREA_AUDIT_CHAIN: "sys/audit-chain/",
    areas.AREA_QUOTAS: "sys/quotas/",
    areas.AREA_LEASE_QUOTAS: "sys/quotas/",
    AREA_ACTIVITY: "sys/internal/counters/",
    areas.TABLE_EXPIRY: "sys/leases/",
    **_NAMESPACE_PATHS,
}
_ENTITIES: Final = Compared(
    Loss.DISABLED_ENTITIES,
    "entity/",
    Entity,
    values=lambda entity: [not entity.is_disabled],  # An enabled entity has the value True; a disabled one has none.
    name=lambda _, entity: f"entity/name/{entity.name}",
)


class RecordSurvey:
    """One walk through both states, given by their root namespaces; `restored` is None if it has other keys."""

    def __init__(
        self, live: StateView, restored: StateView | None, differences: Differences, setbacks: Setbacks
    ) -> None:
        self._live = live
        self._restored = restored
        self._differences = differences
        self._setbacks = setbacks
        self._tolerating = partial(tolerating, setbacks)
        # The uuids of the mounts that are done. A mount can move between namespaces, also during a dry run, so the walk
        # may meet it twice.
        self._visited: set[str] = set()

    def steps(self) -> Steps:
        yield from self._differences.count_all()
        try:
            for now, then in self._namespaces():
                yield from self._namespace(now, then)
        finally:
            self._setbacks.record_count = self._differences.count

    def _namespaces(self) -> Iterator[tuple[StateView | None, StateView | None]]:
        """Yield each namespace as a pair of views, live and restored; None for a state that lacks it."""
        live = self._live
        restored = self._restored
        seen = set()
        for namespace in all_namespaces(live):
            seen.add(namespace.uuid)
            yield live.within(namespace), self._restored_view(namespace)
        if restored is None:
            return
        for namespace in all_namespaces(restored):
            if namespace.uuid not in seen:
                yield None, self._restored_view(namespace)

    def _restored_view(self, namespace: Namespace) -> StateView | None:
        # `with_key` opens the snapshot's namespace with the key that this node holds today, even if it was sealed then.
        found = self._restored.of(namespace.id) if self._restored else None
        return with_key(found.root, found.namespace) if found and found.namespace.uuid == namespace.uuid else None

    def _namespace(self, now: StateView | None, then: StateView | None) -> Steps:
        views = [each for each in (now, then) if each is not None]
        namespace = views[0].namespace
        is_in_one_state_only = len(views) == 1
        if namespace.id and is_in_one_state_only and not namespace.is_deleting:
            self._setbacks.add(Kind.NAMESPACES if now else Kind.DELETED_NAMESPACES, namespace.path)
        if namespace.lock and then and not then.namespace.lock:
            self._setbacks.add(Kind.LOCKS, namespace.path)
        area_paths = _NAMESPACE_PATHS if namespace.id else _ROOT_PATHS
        for area, path in area_paths.items():
            prefix = namespace.path + path
            paths = self._attributed(prefix, views[0].area(area))
            naming: Steps = iter(())
            if now and then and not now.is_sealed:
                naming = self._area(area, prefix, paths, now, then)
            yield from self._part(prefix, paths, naming)
        for view in views:
            yield from self._unvisited_mounts(view, namespace.path)

    def _unvisited_mounts(self, view: StateView, namespace_path: str) -> Steps:
        for mount in view.router.mounts:
            if mount.uuid in self._visited:
                continue
            self._visited.add(mount.uuid)
            prefix = namespace_path + mount.path
            paths = self._attributed(prefix, view.mount_storage(mount.uuid))
            yield from self._part(prefix, paths, self._mount(mount, prefix, paths))

    def _attributed(self, prefix: str, storage: Records) -> Iterator[str | None]:
        for path in self._differences.below(storage.directory.id):
            if path is not None:
                self._setbacks.attribute(prefix)
            yield path

    def _part(self, prefix: str, paths: Iterator[str | None], naming: Steps) -> Steps:
        """Run `naming`, which consumes `paths`. Then consume the remaining paths, so that they are attributed, too.

        Paths remain if the naming fails, as without the mount's plugin, or if it stops, as in a sealed namespace.
        `tolerating` swallows an error, and reports the part as not compared.
        """
        yield from self._tolerating(prefix, naming)
        yield from self._tolerating(prefix, (None for _ in paths))

    def _area(self, area: str, prefix: str, paths: Iterator[str | None], now: StateView, then: StateView) -> Steps:
        namer = _Namer(self._setbacks, prefix, now.area(area), then.area(area), now.now_ns)
        for path in paths:
            if path and area == areas.AREA_POLICIES and "/" not in path:
                self._setbacks.add(Kind.POLICIES, now.namespace.path + unquote(path))
            elif path and area == areas.AREA_IDENTITY:
                yield from namer.compare([_ENTITIES], path)
                for kind, name in _regained_access(now.area(area), then.area(area), path):
                    self._setbacks.add(kind, prefix + name)
            yield None

    def _mount(self, mount: Mount, prefix: str, paths: Iterator[str | None]) -> Steps:
        now = _namespace_of(self._live, mount)
        then = _namespace_of(self._restored, mount) if self._restored else None
        if then:
            then = with_key(then.root, then.namespace)
        if (now and now.is_sealed) or (then and then.is_sealed):
            return
        is_in_both_states = now is not None and then is not None
        if not is_in_both_states and mount.path not in FIXED_PATHS:
            self._setbacks.add(Kind.MOUNTS if now else Kind.DISABLED_MOUNTS, prefix)
        live_storage = now.mount_storage(mount.uuid) if now else None
        restored_storage = then.mount_storage(mount.uuid) if then else None
        namer = _Namer(self._setbacks, prefix, live_storage, restored_storage, self._live.now_ns)
        engine = None
        for path in paths:
            if path:
                if engine is None:
                    yield mount  # Only a mount with differences needs its engine imported.
                    engine = self._live.engines_of(mount).require(mount.engine_key)
                namer.compare_secret(engine.searchable, path)
                if covering := [each for each in _compared_in(engine) if each.covers(path)]:
                    yield from namer.compare(covering, path)
                else:
                    # A record that `compared` covers is never named as a changed role. A static role changes with each
                    # rotation, so only its credentials are compared, above.
                    namer.compare_role(engine, path)
            yield None


class _Namer:
    """Names the differing records of one mount or area. A storage is None if its state lacks the mount."""

    def __init__(self, setbacks: Setbacks, prefix: str, now: Records | None, then: Records | None, now_ns: int) -> None:
        self._setbacks = setbacks
        self._prefix = prefix
        self._now = now
        self._then = then
        self._now_ns = now_ns
        self._owners: dict[Compared, dict[str, str]] = {}  # the results of `Compared.owners`: names by subdirectory

    def compare_secret(self, searchable: Searchable | None, path: str) -> None:
        """Name a secret whose changes are lost, or that comes back."""
        if not (searchable and self._now and self._then):
            return
        for directory in filter(path.startswith, searchable.directories):
            now = self._now.get(path)
            then = self._then.get(path)
            if now != then:
                kind = self._kind_of_change(searchable, directory, now, then)
                self._setbacks.add(kind, self._prefix + path.removeprefix(directory))

    def _kind_of_change(self, searchable: Searchable, directory: str, now: bytes | None, then: bytes | None) -> Kind:
        """Judge two different records of a secret; None if that state lacks it."""
        if now is None:
            return Kind.RETURNING_SECRETS
        # The secret is only in the live state, so the restore removes it. Or one record is empty, and cannot be compared.
        if not now or not then:
            return Kind.SECRETS
        is_snapshot_newer = searchable.succeeds(directory, then, now)
        # With None, the records have no dates. The live one then counts as lost, unless the snapshot may have writes that the
        # live state lacks (`may_be_newer`).
        if is_snapshot_newer is None:
            return Kind.UNDATED_SECRETS if self._setbacks.may_be_newer else Kind.SECRETS
        return Kind.RETURNING_SECRETS if is_snapshot_newer else Kind.SECRETS

    def compare_role(self, engine: Engine, path: str) -> None:
        """Name a deleted or changed role."""
        if not (self._now and self._then):
            return
        for roles in (each for each in engine.reported if isinstance(each, Stored) and each.is_role):
            for directory in filter(path.startswith, roles.directories):
                then = self._then.get(path)
                now = self._now.get(path)
                if then is not None and then != now:
                    self._setbacks.add(Kind.ROLES, self._prefix + roles.area + path.removeprefix(directory))

    def compare(self, declared: Sequence[Compared], path: str) -> Iterator[None]:
        """Name a record if one state has a value that the other lacks.

        A lost value, such as a new key version, is only in the live state. A value that works again, such as a used secret
        id, is only in the snapshot.
        """
        for compared in declared:
            # `rotated` is set for a credential that the mount rotates, such as a static role's. The snapshot may bring back
            # such a credential whose record was deleted since.
            if compared.rotated and self._then and not (self._now and self._now.exists(path)):
                deleted = self._then.get(path, compared.record_type)
                if compared.values_of(deleted, self._now_ns):
                    self._setbacks.add(Kind.DELETED_CREDENTIALS, self._prefix + compared.name_of(path, deleted))
            # The kind of loss decides which state must have the additional value. `values_of` returns the set of a record's
            # values that matter, which is empty for a missing or expired record.
            if compared.loss.works_again:
                having, lacking = self._then, self._now
            else:
                having, lacking = self._now, self._then
            if having is None or not compared.covers(path):
                continue
            record = having.get(path, compared.record_type)
            other = lacking and lacking.get(path, compared.record_type)
            if compared.values_of(record, self._now_ns) - compared.values_of(other, self._now_ns):
                yield from self._add(compared, having, path, record)

    def _add(self, compared: Compared, storage: Records, path: str, record: object) -> Iterator[None]:
        """Name a record in the report.

        Some records lie in a subdirectory that belongs to an *owner*, such as a role (`Compared.owners`). The report then has
        the owner's name instead of the record's path. If the owner no longer exists, the record is not named.
        """
        named_path = path
        if compared.owners is not None:
            if compared not in self._owners:
                self._owners[compared] = {}
                for directory, owner_name in compared.owners(storage):
                    self._owners[compared][directory] = owner_name
                    yield None
            own_directory, _, _ = path.removeprefix(compared.path).partition("/")
            owner = self._owners[compared].get(own_directory)
            if owner is None:
                return
            named_path = compared.path + owner
        name = self._prefix + compared.name_of(named_path, record)
        if name not in self._setbacks.superseded:  # A credential is no loss if the snapshot has a newer one.
            self._setbacks.add(compared.loss, name)


def _compared_in(engine: Engine) -> Sequence[Compared]:
    """Return the declarations of an engine's records that matter outside the cluster."""
    if isinstance(engine, RoleMethod):
        # A role that trusts an external identity has no credential: it admits clients as soon as it exists again. So each
        # role gets the same one value, and only its existence is compared.
        roles = Compared(Loss.OLD_LOGINS, "role/", engine.role_type, values=lambda _: [True])
        return (*engine.compared, roles)
    return engine.compared


def _regained_access(now: Records, then: Records, path: str) -> Iterator[tuple[Kind, str]]:
    """Name the memberships and second factors that a differing record of the identities sets back."""
    new = MfaRecords(now)
    old = MfaRecords(then)
    match path.split("/"):
        case ["member" | "parent", member_id, group_id] if then.exists(path) and not now.exists(path):
            yield Kind.MEMBERSHIPS, f"group/id/{group_id} ({member_id})"
        case ["mfa", "secrets", entity_id]:
            kept = {each.key for each in new.authenticators(entity_id).values()}
            if any(each.key not in kept for each in old.authenticators(entity_id).values()):
                yield Kind.AUTHENTICATORS, f"entity/id/{entity_id}"
        case ["mfa", "enforcements"]:
            past = old.enforcements()
            for name, enforcement in new.enforcements().items():
                if enforcement != past.get(name):
                    yield Kind.ENFORCEMENTS, f"mfa/login-enforcement/{name}"


def _namespace_of(root: StateView, mount: Mount) -> StateView | None:
    """Return the namespace of a mount; None if this state lacks the mount."""
    view = view_of_mount(root, mount.uuid)
    return view if mount.uuid in view.router.by_uuid else None

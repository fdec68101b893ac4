"""What a restore sets back: the differences between the live state and a snapshot that matter outside the cluster.

Tokens, leases and mounts are compared here; engines declare the rest (`Engine.compared`). A restore is also the way out of a
damaged state, so a part that cannot be compared is named, and stops nothing.

The walks yield after each short step. During a dry run, live records may come and go between two steps.
"""

import logging
from collections import Counter
from collections.abc import Hashable, Iterator
from enum import StrEnum
from itertools import chain
from typing import Any, Final

from msgspec import structs

from conclave.core.leases.disabled_mounts import mount_of
from conclave.core.leases.jobs import AREA_JOBS, FAILING, JobKind, Jobs
from conclave.core.leases.secret_leases import AREA_PENDING_LEASES, opened, pending_in
from conclave.core.leases.store import LeaseKind, LeaseRecord, leases_of
from conclave.core.node.vault import Vault
from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import AREA_LEASES, AREA_TOKENS, StateView
from conclave.core.tokens.imported import BATCH_KEYS
from conclave.core.tokens.store import BATCH_TERM_MIN, REVOKED_PREFIXES, TokenRecord, is_valid
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.records import Records
from conclave.storage.errors import Corrupt, Full
from conclave.storage.state.scratch import no_space
from conclave.system.backup.archive_settings import read_archives
from conclave.system.backup.dropped_leases import DroppedLeases, paths_below, with_key
from conclave.system.backup.opening import StateCopy

log = logging.getLogger(__name__)

NAMES_MAX: Final = 1000
"""Names of one kind in a response, which must fit into a frame to a standby."""
NAME_CHARACTERS_MAX: Final = 256
WARNED_NAMES_MAX: Final = 20
"""Names in one warning."""
STEP_TOKENS: Final = 64
STEPS_AT_ONCE: Final = 256


class Kind(StrEnum):
    """The setbacks that the core finds itself."""

    SECRETS = "secrets"
    REVOKED_TOKENS = "revoked_tokens"
    MOUNTS = "mounts"
    DROPPED_LEASES = "dropped_leases"
    UNREVOKED_LEASES = "unrevoked_leases"
    RENEWED_LEASES = "renewed_leases"
    ARCHIVES = "archives"
    NOT_COMPARED = "not_compared"


_SENTENCES: Final[dict[Kind | Loss, str]] = {
    Kind.SECRETS: "Changes of these secrets are lost",
    Kind.REVOKED_TOKENS: "Revoked tokens become valid again; revoke them by these accessors",
    Loss.REVOKED_CERTIFICATES: "Revoked certificates become valid again until they expire; repeat their revocation",
    Loss.ROOT_CREDENTIALS: "Root credentials that were rotated or set after the snapshot are lost; configure valid ones",
    Loss.STATIC_CREDENTIALS: "Static credentials that were rotated after the snapshot are lost; rotate them again",
    Loss.KEY_VERSIONS: "Newer key versions are lost; what they encrypted or signed cannot be decrypted or verified",
    Kind.MOUNTS: "Newer mounts are removed with their data",
    Kind.DROPPED_LEASES: "Newer leases are dropped, and revoked in their external systems",
    Kind.UNREVOKED_LEASES: "Newer leases are dropped without a revocation; their secrets may stay valid",
    Kind.RENEWED_LEASES: "Renewed leases get their earlier expiry back, and are revoked then",
    Kind.ARCHIVES: "The settings of archives become the snapshot's, so backups may stop; configure them again",
    Kind.NOT_COMPARED: "These parts cannot be compared with the snapshot, and their newer leases may not be revoked",
}
ADVICE: Final = "To get back a secret or a mount without setting back anything else, use `conclave recover`."


class Setbacks:
    """The number of setbacks of each kind, and the first names."""

    def __init__(self, *, has_other_keys: bool) -> None:
        self._advice = [] if has_other_keys else [ADVICE]
        self.counts: Counter[str] = Counter()
        self._names: dict[Kind | Loss, list[str]] = {kind: [] for kind in _SENTENCES}

    def add(self, kind: Kind | Loss, name: str) -> None:
        """Count one; a path starts at the root namespace."""
        self.counts[kind.value] += 1
        if self.counts[kind] <= NAMES_MAX:
            self._names[kind].append(name[:NAME_CHARACTERS_MAX])

    def describe(self) -> dict[str, Any]:
        """Return the data of a response."""
        found = [(kind, names) for kind, names in self._names.items() if names]
        return {
            "setbacks": [
                {"kind": kind.value, "count": self.counts[kind], "names": sorted(names)} for kind, names in found
            ]
        }

    def warnings(self) -> list[str]:
        """Return a sentence for each kind."""
        sentences = []
        for kind, names in self._names.items():
            if shown := sorted(names)[:WARNED_NAMES_MAX]:
                more = f" and {self.counts[kind] - len(shown)} more" if self.counts[kind] > len(shown) else ""
                sentences.append(f"{_SENTENCES[kind]}: {', '.join(shown)}{more}")
        return sentences and sentences + self._advice


async def find_setbacks(vault: Vault, copy: StateCopy | None, *, is_failback: bool = False) -> Setbacks:
    """Compare the committed state with a snapshot, and add the revocations of dropped leases to the copy.

    Args:
        copy: None if the snapshot has other keys, so that nothing of the live state stays.
        is_failback: also name the changed secrets, and plan no revocations, because a secondary runs none.

    Raises:
        Sealed: this node was sealed meanwhile.
        Full: the copy cannot be written.
    """
    setbacks, live = Setbacks(has_other_keys=copy is None), vault.view(vault.serving_keys(), vault.store.reading())
    try:
        for name in read_archives(live):
            if copy is None:
                setbacks.add(Kind.ARCHIVES, name)
    except Corrupt:
        setbacks.add(Kind.ARCHIVES, "all (corrupt)")
    if vault.store.gate.fault:
        setbacks.add(Kind.NOT_COMPARED, "the whole state (corrupt)")
        return setbacks
    survey = _Survey(live, copy.view() if copy else None, setbacks, is_failback=is_failback)
    with no_space():
        async for mount in cooperatively(survey.steps(), STEPS_AT_ONCE):
            vault.serving_keys()
            if mount is not None:
                await live.load_engines([mount])
            if copy is not None:
                copy.scratch.settle()
    return setbacks


class _Survey:
    """One comparison of two root namespaces, with all below them."""

    def __init__(self, live: StateView, restored: StateView | None, setbacks: Setbacks, *, is_failback: bool) -> None:
        self._live = live
        self._restored = restored
        self._setbacks = setbacks
        self._dropped = DroppedLeases(restored) if restored and not is_failback else None
        self._is_failback = is_failback

    def steps(self) -> Iterator[Mount | None]:
        """Do the work. The caller imports the engine of a yielded mount before the next step."""
        return self._tolerating("the list of namespaces", self._everything())

    def _everything(self) -> Iterator[Mount | None]:
        live, restored = self._live, self._restored
        if restored is not None:
            for namespace in _namespaces(restored):
                yield from self._tolerating(f"{namespace.path}auth/token/", self._tokens(with_key(restored, namespace)))
        for namespace in _namespaces(live):
            view = live.within(namespace)
            if view.is_sealed:
                self._setbacks.add(Kind.NOT_COMPARED, f"{namespace.path} (sealed)")
                continue
            yield from self._tolerating(f"{namespace.path}sys/leases/", self._leases(view))
            for mount in view.router.mounts:
                yield from self._tolerating(namespace.path + mount.path, self._mount(view, mount))
        yield from self._tolerating("pending leases", self._pending_leases())

    def _tolerating(self, part: str, steps: Iterator[Mount | None]) -> Iterator[Mount | None]:
        try:
            with no_space():
                yield from steps
        except Full:  # The copy is unusable.
            raise
        except Exception as error:  # noqa: BLE001  # also of a plugin, whose message may quote a secret
            log.warning("cannot compare a part of the state with a snapshot", extra={"error": type(error).__name__})
            self._setbacks.add(Kind.NOT_COMPARED, part)
        yield None

    def _tokens(self, restored: StateView) -> Iterator[None]:
        live, then = self._live.within(restored.namespace), restored.area(AREA_TOKENS)
        now, cursor = live.area(AREA_TOKENS), b""
        # Until a revocation is cleared, the tokens below it have unchanged records.
        lineage = filter(None, map(live.of, (*live.namespace.ancestors, live.namespace.id)))
        is_clearing = any(
            each.area(AREA_TOKENS).exists(mark) for each in lineage for mark in ("ending/", REVOKED_PREFIXES)
        )
        while keys := then.directory.keys_in(then.directory.id, cursor, limit=STEP_TOKENS):
            cursor = keys[-1] + b"\0"
            for key in keys:
                if not is_clearing and restored.transaction.get(key) == live.transaction.get(key):
                    continue
                name = then.directory.name_under(key)
                if name is None or name.endswith("/") or name in (REVOKED_PREFIXES, BATCH_KEYS, BATCH_TERM_MIN):
                    continue
                old, new = then.get(name, TokenRecord), now.get(name, TokenRecord)
                if old and is_valid(then, old, restored.now_ns) and not (new and is_valid(now, new, restored.now_ns)):
                    self._setbacks.add(Kind.REVOKED_TOKENS, old.accessor)
            yield None

    def _mount(self, view: StateView, mount: Mount) -> Iterator[Mount | None]:
        prefix, then = view.namespace.path + mount.path, None
        if self._restored is not None:
            then = with_key(self._restored, view_of_mount(self._restored, mount.uuid).namespace)
        if then is None or mount.uuid not in then.router.by_uuid:
            then = None
            if mount.path not in FIXED_PATHS:
                self._setbacks.add(Kind.MOUNTS, prefix)
        storage = view.mount_storage(mount.uuid)
        if not (self._is_failback or storage.directory.count(limit=1)):
            return
        yield mount
        engine = view.engines_of(mount).require(mount.engine_key)
        if self._is_failback and then and engine.searchable:
            for directory in engine.searchable.directories:
                yield from self._secrets(prefix, directory, storage, then.mount_storage(mount.uuid))
        for compared in engine.compared:
            for path in paths_below(storage, compared.path) if compared.path.endswith("/") else [compared.path]:
                new = storage.get(path, compared.record_type)
                old = then and then.mount_storage(mount.uuid).get(path, compared.record_type)
                if new != old and _values(compared, new) - _values(compared, old):
                    name = compared.name(path.removeprefix(compared.path), new) if compared.name else path
                    self._setbacks.add(compared.loss, prefix + name)
                yield None

    def _secrets(self, prefix: str, directory: str, now: Records, then: Records) -> Iterator[None]:
        for path in paths_below(now, directory):
            if now.get(path) != then.get(path):
                self._setbacks.add(Kind.SECRETS, prefix + path.removeprefix(directory))
            yield None
        for path in paths_below(then, directory):
            if not now.exists(path):
                self._setbacks.add(Kind.SECRETS, prefix + path.removeprefix(directory))
            yield None

    def _leases(self, view: StateView) -> Iterator[Mount | None]:
        now = leases_of(view)
        then = leases_of(with_key(self._restored, view.namespace)) if self._restored else None
        for lease_id in paths_below(view.area(AREA_LEASES), skipped="auth/"):
            lease, old = now.lookup(lease_id), then.lookup(lease_id) if then else None
            if lease is not None and lease.kind is LeaseKind.SECRET:
                if old is None:
                    yield from self._drop(structs.replace(lease, settles_ns=0))  # Its creation has ended.
                elif old.expires_ns < lease.expires_ns:
                    self._setbacks.add(Kind.RENEWED_LEASES, view.namespace.path + lease.id)
            yield None

    def _pending_leases(self) -> Iterator[Mount | None]:
        """Drop the leases of running and failed requests, and those that an earlier restore has dropped."""
        pending, jobs = self._live.area(AREA_PENDING_LEASES), Jobs(self._live)
        running = (pending.get(name, LeaseRecord) for name in paths_below(pending))
        planned = (jobs.at(path) for path in paths_below(self._live.area(AREA_JOBS), skipped=FAILING))
        failed = (pending_in(job) if job and job.kind is JobKind.PENDING else None for job in planned)
        for lease in chain(running, failed):
            if lease is not None and not self._comes_back(lease):
                owner = view_of_mount(self._live, lease.mount_uuid)
                if not owner.is_sealed:
                    yield from self._drop(opened(owner, lease))
            yield None

    def _comes_back(self, lease: LeaseRecord) -> bool:
        owner = self._restored and self._restored.view_of_id(lease.id)
        return owner is not None and owner.area(AREA_LEASES).exists(lease.id)

    def _drop(self, lease: LeaseRecord) -> Iterator[Mount | None]:
        owner, kind = view_of_mount(self._live, lease.mount_uuid), Kind.UNREVOKED_LEASES
        mount = mount_of(owner, lease.mount_uuid)
        if mount is not None and self._dropped is not None and not owner.is_sealed:
            yield mount
            engine = owner.engine_of(mount)
            if engine is None or engine.calls_outside:  # Another leader may have the plugin.
                yield from self._dropped.add(owner, mount, lease)
                kind = Kind.DROPPED_LEASES
        self._setbacks.add(kind, owner.namespace.path + lease.id)


def _namespaces(root: StateView) -> Iterator[Namespace]:
    return chain([ROOT_NAMESPACE], root.namespaces.descendants(ROOT_NAMESPACE))


def _values(compared: Compared, record: object) -> set[Hashable]:
    return set() if record is None else set(filter(None, compared.values(record)))

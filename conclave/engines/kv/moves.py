"""Moves a versioned secret with the numbers, times, authors and states of its versions. No deleted version is ever readable.

Most moves are one atomic step. A large history does not fit into one, so it takes these:

1. The target gets the metadata of all versions, and the data of the newest. The others count as destroyed until their data
   has arrived, and `MARK` is in the custom metadata. So a read of the target never returns outdated data.
2. Further steps bring the older data, and then remove the source's oldest versions.
3. The last step removes the mark and the rest of the source.

Each step fails if another client has changed either secret. A repeated move continues at a target that has the mark.

If the target has versions of its own, the source's follow them. The *shift* is what is added to the source's numbers: if the
target has the versions 1 to 5, the source's 3 and 4 become 6 and 7, and the shift is 3.

Three metadata records take part: `secret` is the source's, `found` is the target's before the move, and `moved` is the
target's after it. A version's data is either *beside* the metadata, in that same record, or in a separate one (`records.py`).

A move must not let a client do more than its policies allow. So for each effect, `Side.require` checks the ordinary request
that would have that effect, such as a read of the source's version and a write to the target.
"""

from typing import Any, Final, NamedTuple

from msgspec import Raw, structs

from conclave.engines.kv import generating, records, reports
from conclave.engines.kv.authors import AUTHORS_MAX
from conclave.engines.kv.records import NO_UPKEEP, REMOVED_MAX, VERSIONS_DEFAULT, VERSIONS_MAX, Secret, Version
from conclave.sdk import InvalidRequest, NotFound, Operation
from conclave.sdk.engine.recovery import Side
from conclave.sdk.formats import NANOSECONDS, format_duration, rfc3339

MARK: Final = "incomplete_import_from_version"
"""The key in `custom_metadata` of a target that is not complete yet. Its value is the first version that the move adds.

`kv copy` and `kv import` use the same mark, and take no such secret as their source. For them, a value below 1 is no mark.
"""
STEP_VERSIONS_MAX: Final = 64
"""The versions that one step copies. Policies judge a read and a write for each, while other requests wait."""
STEP_BYTES_MAX: Final = 512 << 10
"""The data that one step copies, unless a single version is larger."""

_NOTHING: Final = Secret(created_ns=0, updated_ns=0)
"""Stands in for a secret that does not exist: it has no versions, and the default settings."""
_CHANGED: Final = "check-and-set failed: the source or the target has changed, so the source is kept"


class _Plan(NamedTuple):
    """The result of a move, and the work that remains."""

    moved: Secret
    shift: int
    first_version: int  # the target's number of the source's oldest version
    pending: list[int]  # the source's numbers of the versions whose data has not arrived, newest first


class _Pause(NamedTuple):
    """A move between two steps, with both secrets as the last step has left them."""

    plan: _Plan
    source_secret: Secret | None
    target_secret: Secret | None


class VersionedMove:
    """Implements `sdk.engine.recovery.Move`."""

    def __init__(self) -> None:
        self._pause: _Pause | None = None  # None before the first step

    def check(self, source: Side, target: Side) -> None:
        secret, plan = _planned(source, target)
        _next_versions(source, target, secret, plan)

    def step(self, source: Side, target: Side) -> bool:
        if self._pause is None:
            return self._first_step(source, target)
        return self._later_step(source, target, self._pause)

    def _first_step(self, source: Side, target: Side) -> bool:
        # These convert a secret that is still unversioned.
        records.load_to_change(source.ctx, source.name)
        records.load_to_change(target.ctx, target.name)
        secret, plan = _planned(source, target)
        arriving = _next_versions(source, target, secret, plan)
        _separate_own_data(target, secret, plan.shift)
        _store_data(target, secret, arriving, plan.shift)
        if secret.versions:
            records.emit_new_version(target.ctx, "kv-v2/data-write", target.name, plan.moved)
        return self._end_step(source, target, secret, plan, len(arriving))

    def _later_step(self, source: Side, target: Side, pause: _Pause) -> bool:
        _require_source(source)
        secret = records.load(source.ctx, source.name)
        # Whole records are compared instead of their revisions, because a rotation of the storage keys changes a revision
        # although the secret is the same.
        if secret is None or secret != pause.source_secret:
            raise InvalidRequest(_CHANGED)
        if records.load(target.ctx, target.name) != pause.target_secret:
            raise InvalidRequest(_CHANGED)
        arriving = _next_versions(source, target, secret, pause.plan)
        _store_data(target, secret, arriving, pause.plan.shift)
        return self._end_step(source, target, secret, pause.plan, len(arriving))

    def _end_step(self, source: Side, target: Side, secret: Secret, plan: _Plan, arrived_count: int) -> bool:
        """Finish the move, or pause it until the next step. Return whether it is complete."""
        remaining = plan._replace(pending=plan.pending[arrived_count:])
        can_remove_source_at_once = len(secret.versions) <= REMOVED_MAX
        if not remaining.pending and can_remove_source_at_once:
            _finish(source, target, plan.moved)
            return True
        if not arrived_count:  # Earlier steps have brought all data, but one step cannot remove the whole source.
            records.shorten(source.ctx, source.name)
        records.save(target.ctx, target.name, _unfinished(remaining))
        self._pause = _Pause(remaining, records.load(source.ctx, source.name), records.load(target.ctx, target.name))
        return False


def _planned(source: Side, target: Side) -> tuple[Secret, _Plan]:
    """Check the move, and return the source's secret and the plan."""
    _require_source(source)
    records.check_path(target.name)
    secret = records.load(source.ctx, source.name)
    found = records.load(target.ctx, target.name)
    if secret is None:
        raise NotFound("the source does not exist")
    existing = found or _NOTHING
    # The errors below tell about the target, so the client's rights on the target are checked first.
    if secret.versions:
        newest_data = _data(source, secret, max(secret.versions))
        _require_write(target, newest_data, previous=existing.current_version)
    settings = _changed_settings(existing, secret)
    if settings or not secret.versions:
        target.require(Operation.UPDATE, f"metadata/{target.name}", settings)
    _check_revisions(source, target)
    shift = _shift(secret, existing)
    moved = _with_mount_lifetime(secret, source, target)
    if found is not None:
        moved = _joined(found, moved, shift, target.ctx.wall_ns)
    _check_result(target, existing, moved)
    first_version = min(secret.versions, default=1) + shift
    return secret, _Plan(moved, shift, first_version, pending=sorted(secret.versions, reverse=True))


def _next_versions(source: Side, target: Side, secret: Secret, plan: _Plan) -> dict[int, bytes]:
    """Return the data for one step by the source's numbers, after checking the client's rights on each version.

    The data of a destroyed version is empty, and needs no rights.
    """
    arriving: dict[int, bytes] = {}
    size_bytes = 0
    for number in plan.pending[:STEP_VERSIONS_MAX]:
        version = secret.versions[number]
        data = _data(source, secret, number)
        size_bytes += len(data)
        if arriving and size_bytes > STEP_BYTES_MAX:
            break
        arriving[number] = data
        if not data:
            continue
        target_number = number + plan.shift
        source.require(Operation.READ, f"data/{source.name}", {"version": number})
        _require_write(target, data, previous=target_number - 1)
        # A deleted version needs two more rights. Otherwise a client that may not undelete it at the source could move it
        # to a path where it may.
        if not version.is_readable(source.ctx.now_ns):
            source.require(Operation.UPDATE, f"undelete/{source.name}", {"versions": [number]})
            target.require(Operation.UPDATE, f"delete/{target.name}", {"versions": [target_number]})
    return arriving


def _separate_own_data(target: Side, secret: Secret, shift: int) -> None:
    # After the move, the data beside the target's metadata is that of the source's versions. So the data that the target's
    # own versions have there goes into separate records first.
    found = records.load(target.ctx, target.name) or _NOTHING
    for number in found.versions:
        is_from_source = number - shift in secret.versions  # only if an interrupted move continues
        if records.has_data_beside(found, number) and not is_from_source:
            records.put_separately(target.ctx, target.name, number, _data(target, found, number))


def _store_data(target: Side, secret: Secret, arriving: dict[int, bytes], shift: int) -> None:
    for number, data in arriving.items():
        # Small data arrives inside the metadata record. Empty data removes any separate record of that number.
        is_beside = records.has_data_beside(secret, number)
        records.put_separately(target.ctx, target.name, number + shift, b"" if is_beside else data)


def _unfinished(plan: _Plan) -> Secret:
    """Return the target between two steps: it has the mark, and versions without their data count as destroyed."""
    moved = plan.moved
    missing = {number + plan.shift for number in plan.pending}
    gaps = {number: structs.replace(moved.versions[number], is_destroyed=True) for number in missing}
    return structs.replace(
        moved,
        versions=moved.versions | gaps,
        older_data={number: data for number, data in moved.older_data.items() if number not in missing},
        custom_metadata={**(moved.custom_metadata or {}), MARK: str(plan.first_version)},
    )


def _finish(source: Side, target: Side, moved: Secret) -> None:
    """Store the complete target, and remove the source."""
    ctx = target.ctx
    records.save(ctx, target.name, moved)
    ctx.emit("kv-v2/metadata-write", f"metadata/{target.name}")
    # A secret with generated values has a task that rotates them, unless it is deleted. That task moves with the secret.
    if moved.is_deleted(ctx.now_ns):
        ctx.unschedule(generating.TASKS + target.name)
    else:
        generating.plan(ctx, target.name, moved)
    ctx.inherit_uses(reports.VERSIONED, target.name, source.ctx.mount, source.name)
    source.ctx.unschedule(generating.TASKS + source.name)
    records.remove(source.ctx, source.name)
    source.ctx.emit("kv-v2/metadata-delete", f"data/{source.name}")


def _data(side: Side, secret: Secret, number: int) -> bytes:
    if secret.versions[number].is_destroyed:
        return b""
    return records.data_of(side.ctx.storage, side.name, secret, number)


# -- rights and checks --


def _require_source(source: Side) -> None:
    source.require(Operation.READ, f"metadata/{source.name}", {})
    source.require(Operation.DELETE, f"metadata/{source.name}", {})


def _require_write(target: Side, data: bytes, previous: int) -> None:
    target.require(Operation.UPDATE, f"data/{target.name}", {"data": Raw(data or b"{}"), "options": {"cas": previous}})


def _changed_settings(before: Secret, after: Secret) -> dict[str, Any]:
    """Return the fields of the write to `metadata/` that would have the same effect."""
    old = _settings(before)
    return {name: value for name, value in _settings(after).items() if value != old[name]}


def _settings(secret: Secret) -> dict[str, Any]:
    upkeep = secret.upkeep or NO_UPKEEP
    return {
        "max_versions": secret.max_versions,
        "cas_required": secret.cas_required,
        "delete_version_after": format_duration(secret.delete_version_after_seconds),
        "metadata_cas_required": secret.metadata_cas_required,
        "custom_metadata": {name: value for name, value in (secret.custom_metadata or {}).items() if name != MARK},
        "owner": upkeep.owner,
        "expire_time": rfc3339(upkeep.expires_seconds * NANOSECONDS) if upkeep.expires_seconds else "",
        "rotation_period": format_duration(upkeep.rotation_period_seconds),
        "generate": upkeep.generate or {},
    }


def _check_revisions(source: Side, target: Side) -> None:
    # `Side.revision` is the revision that the client has seen, or "". It is optional for the source. For the target, ""
    # matches only a secret that does not exist.
    if source.revision not in ("", records.revision_of(source.ctx, source.name)):
        raise InvalidRequest(_CHANGED)
    if target.revision != records.revision_of(target.ctx, target.name):
        needed = "check-and-set failed: the target exists; to add to it and replace its metadata, send target_revision"
        raise InvalidRequest(_CHANGED if target.revision else needed)


def _check_result(target: Side, found: Secret, moved: Secret) -> None:
    ctx = target.ctx
    if found.versions and not found.is_deleted(ctx.now_ns) and moved.is_deleted(ctx.now_ns):
        raise InvalidRequest("the source's newest version is deleted or destroyed, and would hide the target's")
    extends_history = bool(found.versions) and len(moved.versions) > len(found.versions)
    if extends_history and len(moved.versions) > VERSIONS_MAX:
        raise InvalidRequest(f"both secrets together have more than {VERSIONS_MAX} versions; choose another target")
    for policy in set(generating.keys_of(moved).values()):
        # This raises if the target's namespace lacks the password policy of a generated value.
        ctx.password_bits(policy)
    kept = max(moved.max_versions, records.load_config(ctx).max_versions) or VERSIONS_DEFAULT
    if len(moved.versions) > kept:
        ctx.warn(f"The next write prunes all but {kept} of its versions. Raise max_versions to keep them.")


# -- the target's record --


def _shift(secret: Secret, found: Secret) -> int:
    """Return what is added to the source's numbers.

    An interrupted move has already given the target the metadata of all versions. Such a target has the mark, and its
    newest versions have the creation times of the source's. The move then continues with the same shift, instead of
    appending the versions again.
    """
    if not (secret.versions and found.versions):
        return 0
    aligning_newest = found.current_version - secret.current_version
    is_continued = MARK in (found.custom_metadata or {}) and all(
        version.created_ns == found.versions.get(number + aligning_newest, Version(created_ns=0)).created_ns
        for number, version in secret.versions.items()
    )
    if is_continued:
        return aligning_newest
    first_free_number = found.current_version + 1
    return first_free_number - min(secret.versions)


def _with_mount_lifetime(secret: Secret, source: Side, target: Side) -> Secret:
    """If the target is in another mount, apply that mount's `delete_version_after` to each version, like a write there."""
    config = records.load_config(target.ctx)
    if source.ctx.mount.uuid == target.ctx.mount.uuid or config.delete_version_after_seconds <= 0:
        return secret
    latest_ns = records.deletion_ns(_NOTHING, config, target.ctx.now_ns)
    shortened = {}
    for number, version in secret.versions.items():
        is_deleted_in_time = 0 < version.deletion_ns <= latest_ns  # 0 means never.
        if not version.is_destroyed and not is_deleted_in_time:
            shortened[number] = structs.replace(version, deletion_ns=latest_ns)
    if shortened:
        target.ctx.warn("The delete_version_after of the target's mount will delete its versions.")
    return structs.replace(secret, versions=secret.versions | shortened)


def _joined(found: Secret, secret: Secret, shift: int, wall_ns: int) -> Secret:
    """Return the source's settings and versions, after the versions of an existing target."""
    # A version names its authors by their numbers in `Secret.authors`, and 0 names nobody. Both secrets have their own
    # numbers, so the source's are moved behind the target's.
    last_author = max(found.authors, default=0)

    def renumbered(author: int) -> int:
        return author + last_author if author else 0

    authors = found.authors | {renumbered(number): author for number, author in secret.authors.items()}
    versions = found.versions | {
        number + shift: structs.replace(
            version, created_by=renumbered(version.created_by), deleted_by=renumbered(version.deleted_by)
        )
        for number, version in secret.versions.items()
    }
    return structs.replace(
        secret,
        created_ns=found.created_ns,
        updated_ns=wall_ns,
        current_version=max(versions, default=0),
        oldest_version=found.oldest_version if found.versions else secret.oldest_version,
        versions=versions,
        metadata_version=found.metadata_version + 1,
        older_data={number + shift: data for number, data in secret.older_data.items()},
        authors=dict(list(authors.items())[-AUTHORS_MAX:]),
        updated_by=renumbered(secret.updated_by),
    )

"""The stored form of versioned secrets, and changes to them; `v2.py` has the API.

* `meta/<path>` is one record with the metadata of all versions, and with as much of their data as is small, the newest first.
  So most reads read one record, without decoding the data, and most writes write one. The data of other versions is in
  separate records, `version/<hash of the path>.<number>`, to which the oldest data moves when the record is full. Data is
  stored as the JSON text of the request (canonical, number literals unchanged).
* A version is deleted (its data is kept and can be restored) or destroyed (its data is removed). If there are more than
  `max_versions`, the oldest are removed.
* One step removes the data of a limited number of versions; then other requests can run. If a removal is interrupted, the
  secret remains intact, with fewer versions.
* While a mount is upgraded from version 1 (`upgrade.py`), a secret may still be in `data/<path>`. It is read as version 1,
  and converted before its first change. A secret is never in both places.

Data inside the metadata record is called *beside* the metadata, as in `has_data_beside`. An *author* is the client that has
made a change. Each secret has a table of them, and its versions refer to them by number (`authors.py`).
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

import msgspec
from msgspec import Struct

from conclave.engines.kv.authors import UPGRADE, Author, author_of, with_author
from conclave.sdk import Context, MountContext, Storage
from conclave.sdk.crypto import hash_text
from conclave.sdk.errors import InternalError, InvalidRequest, NotFound
from conclave.sdk.formats import NANOSECONDS

VERSIONS_DEFAULT: Final = 10
"""Number of versions that are kept by default."""
VERSIONS_MAX: Final = 4096
"""A secret does not grow beyond this number, whatever `max_versions` is: each write writes the metadata of all versions,
which takes a few milliseconds for this many."""
BESIDE_BYTES_MAX: Final = 1536
"""Size of the version data in the metadata record. With ten versions, and 200 bytes of name and custom metadata, LMDB can
store two such records in a page. A larger record would make writes slower, because this data is written again with each
version."""
REMOVED_MAX: Final = 256
"""Versions whose data one step removes."""
SEGMENT_BYTES_MAX: Final = 2048
"""The longest segment of a path."""
UNVERSIONED: Final = "data/"
"""The directory in which version 1 of the engine keeps its secrets."""
_DATE_NS_MAX: Final = 2**62
"""The latest date of an automatic rotation. It keeps the time of its task within 64 bits, whatever the period is."""


class Version(Struct, array_like=True, frozen=True, gc=False):
    """The metadata of one version. New fields go last, with defaults."""

    created_ns: int
    deletion_ns: int = 0  # 0: never; may be in the future (delete_version_after)
    is_destroyed: bool = False
    created_by: int = 0  # this and the next: a number in `Secret.authors`
    deleted_by: int = 0

    def is_readable(self, now_ns: int) -> bool:
        """Whether its data can be read."""
        return not self.is_destroyed and not 0 < self.deletion_ns <= now_ns


type Change = Callable[[Version, int], Version]
"""Returns a changed version; the number is that of the change's author."""


class Upkeep(Struct, array_like=True, frozen=True, gc=False):
    """Who looks after a secret, its deadlines, and its generated keys. New fields go last, with defaults."""

    owner: str = ""
    expires_seconds: int = 0  # since 1970; 0: never
    rotation_period_seconds: int = 0
    generate: dict[str, str] | None = None  # password policies by key; never empty
    rotated_ns: int = 0  # with `generate`: the date from which the period counts
    bits_min: dict[str, int] | None = None  # with `generate`: the strength that each policy must keep

    @property
    def due_ns(self) -> int:
        """The date of the next automatic rotation; 0: never."""
        period_ns = self.rotation_period_seconds * NANOSECONDS
        return min(self.rotated_ns + period_ns, _DATE_NS_MAX) if self.generate and period_ns else 0


NO_UPKEEP: Final = Upkeep()


class Secret(Struct, array_like=True, frozen=True):
    """The metadata of a secret. New fields go last, with defaults."""

    created_ns: int
    updated_ns: int
    current_version: int = 0
    oldest_version: int = 0
    versions: dict[int, Version] = {}
    max_versions: int = 0  # 0: the mount's setting
    cas_required: bool = False
    delete_version_after_seconds: int = 0
    custom_metadata: dict[str, str] | None = None
    metadata_version: int = 0
    metadata_cas_required: bool = False
    newest_data: bytes = b""  # JSON text, never empty; b"": in a separate record, destroyed, or never written
    older_data: dict[int, bytes] = {}  # the same for others, by number, oldest first
    authors: dict[int, Author] = {}
    updated_by: int = 0
    upkeep: Upkeep | None = None

    def is_deleted(self, now_ns: int) -> bool:
        """Whether it has a newest version that cannot be read."""
        newest = self.versions.get(self.current_version)
        return self.current_version > 0 and (newest is None or not newest.is_readable(now_ns))


class Config(Struct, array_like=True, frozen=True):
    """The mount's settings for all its secrets. New fields go last, with defaults."""

    max_versions: int = 0
    cas_required: bool = False
    delete_version_after_seconds: int = 0
    metadata_cas_required: bool = False
    upgrade_ns: int = 0  # the start of the upgrade from version 1, until it is complete


# -- reading --


def load(ctx: Context, path: str) -> Secret | None:
    """Return the metadata of the secret at a path; None if there is none. Use `load_to_change` before a change."""
    if not path or path.endswith("/"):
        return None
    return ctx.storage.get("meta/" + path, Secret) or _unversioned(ctx, path)


def exists(ctx: Context, path: str) -> bool:
    """Tell whether there is a secret at a path."""
    if ctx.storage.exists("meta/" + path):
        return True
    return load_config(ctx).upgrade_ns > 0 and ctx.storage.exists(UNVERSIONED + path)


def revision_of(ctx: Context, path: str) -> str:
    """Return a text that every change of a secret changes; "" if there is no secret."""
    if not path or path.endswith("/"):
        return ""
    return ctx.storage.revision("meta/" + path) or ctx.storage.revision(UNVERSIONED + path)


def directories(ctx: Context, path: str) -> list[str]:
    """Return the directories with the secrets below a path. Secrets move to the last one, so list them in this order."""
    return [UNVERSIONED + path, "meta/" + path] if load_config(ctx).upgrade_ns else ["meta/" + path]


def _unversioned(ctx: Context, path: str) -> Secret | None:
    since_ns = load_config(ctx).upgrade_ns
    data = ctx.storage.get(UNVERSIONED + path) if since_ns else None
    return None if data is None else upgraded(since_ns, data)


def upgraded(since_ns: int, data: bytes = b"") -> Secret:
    """Return the metadata of a secret that an upgrade has made version 1."""
    versions = {1: Version(since_ns, created_by=1)}
    return Secret(
        created_ns=since_ns,
        updated_ns=since_ns,
        current_version=1,
        oldest_version=1,
        versions=versions,
        newest_data=data,
        authors={1: UPGRADE},
        updated_by=1,
    )


def load_config(ctx: Context) -> Config:
    """Return the mount's settings for all secrets."""
    return ctx.storage.recall("config", Config) or Config()


def data_of(storage: Storage, path: str, secret: Secret, number: int) -> bytes:
    """Return the data of a readable version, as JSON text."""
    beside = secret.newest_data if number == secret.current_version else secret.older_data.get(number)
    if beside:
        return beside
    data = storage.get(_version_name(path, number))
    if data is None:  # only in a damaged or salvaged state
        raise InternalError("the data of this version is lost; write the secret again")
    return data


def has_data_beside(secret: Secret, number: int) -> bool:
    """Tell whether the data of a version is in the metadata record."""
    return bool(secret.newest_data) if number == secret.current_version else number in secret.older_data


def _version_name(path: str, number: int) -> str:
    return f"{_versions_name(path)}.{number}"


def _versions_name(path: str) -> str:
    return f"version/{hash_text(path, 'conclave-kv')[:32]}"


# -- writing --


def check_path(path: str) -> None:
    """Reject a path at which no secret can be written."""
    if not path:
        raise NotFound
    if path.endswith("/"):
        raise InvalidRequest("cannot write to a path ending in '/'")
    # A character has at most four bytes, so hardly any path needs to be split.
    if len(path) * 4 > SEGMENT_BYTES_MAX and any(len(part.encode()) > SEGMENT_BYTES_MAX for part in path.split("/")):
        raise InvalidRequest(f"a segment of a secret's path has at most {SEGMENT_BYTES_MAX} bytes")


def load_to_change(ctx: Context, path: str) -> Secret | None:
    """Return the metadata of a secret like `load`, after converting it if it is still unversioned."""
    if not path or path.endswith("/"):
        return None
    return ctx.storage.get("meta/" + path, Secret) or convert(ctx, path)


def convert(ctx: Context, path: str) -> Secret | None:
    """Store an unversioned secret as version 1, and return its metadata; None if there is none."""
    secret = _unversioned(ctx, path)
    if secret is None:
        return None
    if len(secret.newest_data) > BESIDE_BYTES_MAX:
        ctx.storage.put(_version_name(path, 1), secret.newest_data)
        secret = msgspec.structs.replace(secret, newest_data=b"")
    save(ctx, path, secret)
    ctx.storage.delete(UNVERSIONED + path)
    return secret


def save(ctx: Context, path: str, secret: Secret) -> None:
    """Store the metadata of a secret."""
    ctx.storage.put("meta/" + path, secret)


def put_separately(ctx: Context, path: str, number: int, data: bytes) -> None:
    """Store the data of a version in a record of its own; without data, remove that record."""
    if data:
        ctx.storage.put(_version_name(path, number), data)
    else:
        ctx.storage.delete(_version_name(path, number))


class RestoredData:
    """Stores a secret that comes with all its versions: `add` their data, the newest first, and then `save` it."""

    __slots__ = ("_beside", "_ctx", "_free_bytes", "_path")

    def __init__(self, ctx: MountContext, path: str) -> None:
        self._ctx = ctx
        self._path = path
        self._beside: dict[int, bytes] = {}
        self._free_bytes = BESIDE_BYTES_MAX

    def add(self, number: int, data: bytes) -> None:
        if len(data) <= self._free_bytes:
            self._beside[number] = data
            self._free_bytes -= len(data)
        else:
            self._ctx.storage.put(_version_name(self._path, number), data)

    def save(self, secret: Secret) -> None:
        newest = self._beside.pop(secret.current_version, b"")
        older = dict(reversed(self._beside.items()))
        save(self._ctx, self._path, msgspec.structs.replace(secret, newest_data=newest, older_data=older))


def add_version(
    ctx: Context, path: str, secret: Secret, config: Config, data: bytes, operation: str, *, kept_min: int = 1
) -> Secret:
    """Write a new version, remove surplus ones, and return the new metadata.

    For example, a secret keeps 3 versions, and has 4, 5 and 6. The new version 7 pushes out 4. Small new data goes beside
    the metadata; if it does not fit there, the data of 5 and then of 6 moves to separate records.

    Args:
        operation: the kind of change that is recorded with the author, such as "rotate".
        kept_min: the number of versions that are kept, including the new one, even if `max_versions` is lower.

    Raises:
        InvalidRequest: the secret is full, and its settings keep every version.
    """
    number = secret.current_version + 1
    authors, author = _with_client(ctx, secret, operation)
    version = Version(ctx.wall_ns, deletion_ns(secret, config, ctx.now_ns), is_destroyed=False, created_by=author)
    # Of the secret's and the mount's setting, the larger one applies, as measured on a real server.
    kept = max(secret.max_versions, config.max_versions) or VERSIONS_DEFAULT
    versions = secret.versions | {number: version}

    # Choose the versions to remove.
    oldest = max(secret.oldest_version, number - max(kept, kept_min) + 1)
    pushed_out: list[int] = []
    for each in versions:  # oldest first
        if each >= oldest:
            break
        if len(pushed_out) == REMOVED_MAX:  # the limit was lowered: later writes remove the others
            oldest = each
            break
        pushed_out.append(each)
    # Imports and release 0.1.0 have made secrets with more than `VERSIONS_MAX` versions. The `==` leaves those writable.
    if len(secret.versions) == VERSIONS_MAX and not pushed_out:
        raise InvalidRequest(
            f"a secret has at most {VERSIONS_MAX} versions, and max_versions={kept} keeps all of this one's; "
            f"lower max_versions of the secret and its mount to {VERSIONS_MAX} or less, so that writes remove the oldest"
        )
    for each in pushed_out:
        del versions[each]

    # Place the data. The version that was the newest becomes an older one.
    older_data = secret.older_data.copy()
    if secret.newest_data:
        older_data[secret.current_version] = secret.newest_data
    separate_removals = []
    for each in pushed_out:
        if each in older_data:
            del older_data[each]
        else:
            separate_removals.append(each)
    is_beside = len(data) <= BESIDE_BYTES_MAX
    newest_data = data if is_beside else b""
    # The puts come before the removals. The storage then need not check whether a removal has emptied `version/`.
    if not is_beside:
        ctx.storage.put(_version_name(path, number), data)
    _move_out_oldest(ctx, path, older_data, len(newest_data))
    if separate_removals:
        _remove_data(ctx, path, separate_removals)

    secret = msgspec.structs.replace(
        secret,
        updated_ns=ctx.wall_ns,
        current_version=number,
        oldest_version=oldest,
        versions=versions,
        newest_data=newest_data,
        older_data=older_data,
        authors=authors,
        updated_by=author,
    )
    save(ctx, path, secret)
    return secret


def emit_new_version(ctx: Context, event_type: str, path: str, secret: Secret) -> None:
    ctx.emit(event_type, f"data/{path}", current_version=secret.current_version, oldest_version=secret.oldest_version)


def _with_client(ctx: Context, secret: Secret, operation: str) -> tuple[dict[int, Author], int]:
    """Return the secret's table of authors with the request's client in it, and that client's number."""

    def used() -> set[int]:
        return {number for each in secret.versions.values() for number in (each.created_by, each.deleted_by)}

    return with_author(secret.authors, author_of(ctx, operation), used)


def _move_out_oldest(ctx: Context, path: str, older_data: dict[int, bytes], new_bytes: int) -> None:
    """Move the oldest entries out of `older_data` into separate records, until the new data fits beside the rest."""
    excess_bytes = sum(map(len, older_data.values())) + new_bytes - BESIDE_BYTES_MAX
    while excess_bytes > 0:
        oldest = next(iter(older_data))
        data = older_data.pop(oldest)
        ctx.storage.put(_version_name(path, oldest), data)
        excess_bytes -= len(data)


def _remove_data(ctx: Context, path: str, numbers: Iterable[int]) -> None:
    name = _versions_name(path)
    for number in numbers:
        ctx.storage.delete(f"{name}.{number}")


def change_versions(
    ctx: Context, path: str, numbers: Iterable[int], change: Change, operation: str = "update"
) -> list[int]:
    """Change the metadata of versions, and remove the data of destroyed ones; return the numbers of those that exist."""
    secret = load_to_change(ctx, path)
    if secret is None:
        return []
    found = [number for number in dict.fromkeys(numbers) if number in secret.versions]
    if not found:
        return []
    authors, author = _with_client(ctx, secret, operation)
    versions = secret.versions | {number: change(secret.versions[number], author) for number in found}
    newest = b"" if versions[secret.current_version].is_destroyed else secret.newest_data
    older = {number: data for number, data in secret.older_data.items() if not versions[number].is_destroyed}
    _remove_data(ctx, path, [number for number in found if versions[number].is_destroyed])
    changed = msgspec.structs.replace(
        secret, versions=versions, newest_data=newest, older_data=older, authors=authors, updated_by=author
    )
    save(ctx, path, changed)
    return found


def shorten(ctx: Context, path: str) -> list[int]:
    """Remove the oldest versions of a secret that has too many for one step, and return their numbers."""
    secret = load(ctx, path)
    if secret is None or len(secret.versions) <= REMOVED_MAX:
        return []
    removed = list(islice(secret.versions, REMOVED_MAX))
    _remove_data(ctx, path, [number for number in removed if number not in secret.older_data])
    oldest_kept = removed[-1] + 1
    kept = {number: version for number, version in secret.versions.items() if number >= oldest_kept}
    older = {number: data for number, data in secret.older_data.items() if number in kept}
    changed = msgspec.structs.replace(secret, versions=kept, oldest_version=oldest_kept, older_data=older)
    save(ctx, path, changed)
    return removed


def remove(ctx: Context, path: str) -> bool:
    """Remove a secret with its versions, which must fit into one step; return whether it existed."""
    secret = load_to_change(ctx, path)
    if secret is not None:
        _remove_data(ctx, path, [number for number in secret.versions if number not in secret.older_data])
        ctx.storage.delete("meta/" + path)
    return secret is not None


# -- changes of a version --


def delete_after_seconds(secret: Secret, config: Config) -> int:
    """Return the lifetime of a new version in seconds; 0: unlimited.

    Of the mount's and the secret's setting, the shorter one applies. A setting of 0 is unset, and a negative one turns
    automatic deletion off, whatever the other one is.
    """
    of_secret = secret.delete_version_after_seconds
    of_mount = config.delete_version_after_seconds
    if of_secret < 0 or of_mount < 0:
        return 0
    if of_secret and of_mount:
        return min(of_secret, of_mount)
    return of_secret or of_mount


def deletion_ns(secret: Secret, config: Config, now_ns: int) -> int:
    """Return when a version that is written or restored now will be deleted automatically; 0: never."""
    after_seconds = delete_after_seconds(secret, config)
    return now_ns + after_seconds * NANOSECONDS if after_seconds else 0


def deleted(now_ns: int) -> Change:
    """Return a function that deletes a readable version."""
    return lambda version, author: (
        msgspec.structs.replace(version, deletion_ns=now_ns, deleted_by=author)
        if version.is_readable(now_ns)
        else version
    )


def undeleted(deletion_ns: int) -> Change:
    """Return a function that restores a version, unless it is destroyed, with a new time of deletion; 0: never."""
    return lambda version, _: (
        version if version.is_destroyed else msgspec.structs.replace(version, deletion_ns=deletion_ns, deleted_by=0)
    )


def destroyed(version: Version, _author: int) -> Version:
    """Return a version marked as destroyed."""
    return msgspec.structs.replace(version, is_destroyed=True)

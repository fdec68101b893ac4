"""Imports the secrets of a kv mount from a snapshot of Vault or OpenBao, the *source*.

Values keep their bytes. A secret also keeps its name, unless no request to Conclave could name it.

In version 1 of kv, the source stores the JSON text under the name. In version 2, it stores protobuf messages below the
mount's `backend_aware_uuid`: the metadata under an encrypted path, but with the name inside, and each version under a salted
hash of name and number. A mount whose upgrade from version 1 is unfinished has both forms.

`sdk/importing/importer.py` explains `ctx.item`, which reports the error of one object and lets the import go on.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from typing import Any, Final, override

import msgspec

from conclave.engines.kv import records
from conclave.engines.kv.authors import ACTOR_CHARACTERS_MAX, AUTHORS_MAX, Author
from conclave.engines.kv.records import Config, Secret, Version
from conclave.sdk.body_check import is_too_deep
from conclave.sdk.fields.bodies import VALUE_BYTES_MAX
from conclave.sdk.importing import (
    DecodeError,
    ImportContext,
    Importer,
    Source,
    Timestamp,
    Unsupported,
    message,
    nanoseconds_of,
    unknown_fields,
)
from conclave.sdk.importing.names import is_requestable, requestable

KIND: Final = "kv_secrets"
VERSIONS_MAX: Final = 32_768
"""Of one secret, so that its metadata fits into a record."""

# The source's protobuf messages. Each field has its number and its type.
_Author: Final = message("Author", actor=(1, str), operation=(2, str), entity_id=(3, str), client_id=(4, str))
_Version: Final = message(
    "Version",
    created=(1, Timestamp),
    deletion=(2, Timestamp),
    destroyed=(3, bool),
    created_by=(4, bytes),
    deleted_by=(5, bytes),
)
_Metadata: Final = message(
    "Metadata",
    name=(1, str),
    versions=(2, {int: _Version}),
    current_version=(3, int),
    oldest_version=(4, int),
    created=(5, Timestamp),
    updated=(6, Timestamp),
    max_versions=(7, int),
    cas_required=(8, bool),
    delete_version_after=(9, Timestamp),
    custom_metadata=(10, {str: str}),
    updated_by=(11, bytes),
    metadata_cas_required=(400, bool),
    metadata_version=(401, int),
)
_Data: Final = message("Data", text=(1, bytes))
_Config: Final = message(
    "Config",
    max_versions=(1, int),
    cas_required=(2, bool),
    delete_version_after=(3, Timestamp),
    metadata_cas_required=(400, bool),
)
_Upgrade: Final = message("Upgrade", done=(2, bool))

_VERSIONED_PATHS: Final = ("archive/", "config", "metadata/", "policy/", "salt", "upgrading", "versions/")
_check_json: Final = msgspec.json.Decoder(msgspec.Raw).decode


class KvV1Importer(Importer):
    known_paths = ("",)

    @override
    def import_records(self, ctx: ImportContext) -> None:
        def is_taken(name: str) -> bool:
            return ctx.storage.exists(records.UNVERSIONED + name)

        for name, data in _with_requestable_names(ctx, "", ctx.source.items, is_taken):
            with ctx.item(name, KIND):
                ctx.storage.put(records.UNVERSIONED + name, _checked(data))


class KvImporter(Importer):
    # The real paths start with the mount's uuid. So this claims all, and `import_records` itself reports unknown records.
    known_paths = ("",)

    @override
    def import_records(self, ctx: ImportContext) -> None:
        prefix = f"{ctx.source_entry.get('backend_aware_uuid')}/"
        source = ctx.source.below(prefix)
        _import_config(ctx, source)
        _import_versioned(ctx, source)
        is_upgraded = False  # This value stays if the record cannot be decoded: `ctx.item` swallows that error.
        with ctx.item(""):
            is_upgraded = _Upgrade.FromString(source.get("upgrading") or b"").done
        # Until the upgrade is done, the records outside the prefix are secrets of version 1. Later, there should be none.
        if any(source.other_paths(_VERSIONED_PATHS)) or (is_upgraded and any(ctx.source.other_paths((prefix,)))):
            ctx.note("", "it has records that belong to no secret", "compare the mount on both servers")
        if not is_upgraded:
            _finish_upgrade(ctx, prefix)


def _import_versioned(ctx: ImportContext, source: Source) -> None:
    salt = source.get("salt") or b""
    damaged_paths: set[str] = set()

    def metadata_by_name() -> Iterator[tuple[str, Any]]:
        for path, stored in source.items("metadata/"):
            try:
                metadata = _Metadata.FromString(stored)
            except DecodeError:
                damaged_paths.add(path)
            else:
                yield metadata.name, metadata

    def is_taken(name: str) -> bool:
        # The name of a version 1 secret in the source counts as taken, too: `_finish_upgrade` may import it later.
        return records.exists(ctx, name) or bool(ctx.source.get(name))

    for name, old in _with_requestable_names(ctx, "data/", metadata_by_name, is_taken):
        # The item is read back at this path, and a secret without versions has only metadata.
        api_path = f"data/{name}" if old.versions else f"metadata/{name}"
        with ctx.item(api_path, KIND):
            _import_secret(ctx, name, old, partial(_data_of, source, salt + old.name.encode()))
    if damaged_paths:
        reason = f"secrets whose names and metadata cannot be decoded are left out: {len(damaged_paths)}"
        ctx.skip("metadata/", reason, "compare the names on both servers")


def _with_requestable_names[T](
    ctx: ImportContext, family: str, secrets: Callable[[], Iterable[tuple[str, T]]], is_taken: Callable[[str], bool]
) -> Iterator[tuple[str, T]]:
    """Yield secrets with names that a request can have. Renamed ones come last, so that they replace no other.

    `secrets` is called a second time if any name must change. `family` is what precedes a name in the API's path, such as
    "data/", for the import's notes.
    """
    must_rename = False
    for name, secret in secrets():
        if is_requestable(name):
            yield name, secret
        else:
            must_rename = True
    if not must_rename:
        return
    for name, secret in secrets():
        if not is_requestable(name):
            new_name = requestable(name)
            while is_taken(new_name):
                new_name += "_"
            reason = (
                f"no request can name this path, so it is renamed to {new_name}; rules for the old name do not apply"
            )
            ctx.note(family + name, reason, "use the new name in its clients and policies, above all in denials")
            yield new_name, secret


def _note_unknown(ctx: ImportContext, path: str, old: Any) -> None:
    if numbers := unknown_fields(old):
        reason = f"Conclave does not know the stored settings with the numbers {numbers}, and drops them"
        ctx.note(path, reason, "compare it on both servers, above all its restrictions")


def _import_config(ctx: ImportContext, source: Source) -> None:
    if stored := source.get("config"):
        with ctx.item("config"):
            old = _Config.FromString(stored)
            _note_unknown(ctx, "config", old)
            lifetime_seconds = _seconds(old.delete_version_after)
            config = Config(old.max_versions, old.cas_required, lifetime_seconds, old.metadata_cas_required)
            ctx.storage.put("config", config)


def _import_secret(ctx: ImportContext, name: str, old: Any, data_of: Callable[[int], bytes | None]) -> None:
    """Store a secret from its `_Metadata` message; `data_of` returns the value of a version by its number."""
    _note_unknown(ctx, f"metadata/{name}", old)
    old_versions = old.versions
    numbers = sorted(old_versions, reverse=True)  # `RestoredData` takes the newest version first.
    oldest = old.oldest_version
    if len(numbers) > VERSIONS_MAX:
        del numbers[VERSIONS_MAX:]
        oldest = numbers[-1]
        ctx.skip(f"data/{name}", f"its versions below {oldest} exceed Conclave's limit", "export those that you need")
    authors = _AuthorNumbers()
    updated_by = authors.add(old.updated_by)
    versions: dict[int, Version] = {}
    data = records.RestoredData(ctx, name)
    for number in numbers:
        version = old_versions[number]
        is_destroyed = version.destroyed
        if not is_destroyed:
            try:
                data.add(number, _checked(data_of(number)))
            except Unsupported as error:
                is_destroyed = True
                ctx.skip(f"data/{name}", f"version {number} is imported as destroyed: {error.reason}", error.remedy)
        versions[number] = Version(
            created_ns=nanoseconds_of(version.created),
            deletion_ns=ctx.from_wall(nanoseconds_of(version.deletion)),
            is_destroyed=is_destroyed,
            created_by=authors.add(version.created_by),
            deleted_by=authors.add(version.deleted_by),
        )
    secret = Secret(
        created_ns=nanoseconds_of(old.created),
        updated_ns=nanoseconds_of(old.updated),
        current_version=old.current_version,
        oldest_version=oldest,
        versions=dict(reversed(versions.items())),
        max_versions=old.max_versions,
        cas_required=old.cas_required,
        delete_version_after_seconds=_seconds(old.delete_version_after),
        custom_metadata=dict(old.custom_metadata) if old.custom_metadata else None,
        metadata_version=old.metadata_version,
        metadata_cas_required=old.metadata_cas_required,
        authors=authors.by_number(),
        updated_by=updated_by,
    )
    data.save(secret)


def _finish_upgrade(ctx: ImportContext, prefix: str) -> None:
    """Import the secrets that the source's upgrade from version 1 has not converted yet, each as a first version.

    The source serves no request for the mount until that upgrade is done.
    """
    exists = partial(records.exists, ctx)
    for name, stored in _with_requestable_names(ctx, "data/", partial(ctx.source.other_items, (prefix,)), exists):
        if not exists(name):
            with ctx.item(f"data/{name}", KIND):
                data = records.RestoredData(ctx, name)
                data.add(1, _checked(stored))
                data.save(records.upgraded(ctx.wall_ns))


def _data_of(source: Source, salted_name: bytes, number: int) -> bytes | None:
    digest = hashlib.sha256(b"%b|%d" % (salted_name, number)).hexdigest()
    stored = source.get(f"versions/{digest[:3]}/{digest[3:]}")
    return None if stored is None else _Data.FromString(stored).text


def _checked(data: bytes | None) -> bytes:
    """Return a value that can be stored, and copied into responses as it is."""
    if data is None:
        raise Unsupported("the snapshot does not have its value", "write it again")
    if len(data) > VALUE_BYTES_MAX:
        raise Unsupported(f"its value has more than {VALUE_BYTES_MAX} bytes", "split it into several secrets")
    if is_too_deep(data):
        raise Unsupported("its value is nested too deeply", "write it again")
    try:
        _check_json(data)
    except msgspec.DecodeError, RecursionError:
        raise Unsupported("its value is not JSON, or is nested too deeply", "write it again") from None
    return data.strip()


class _AuthorNumbers:
    """Numbers the authors of one secret from 1, in the order in which they are added."""

    def __init__(self) -> None:
        self._numbers: dict[bytes, int] = {}  # by the source's `Author` message

    def add(self, author: bytes) -> int:
        """Return an author's number; 0, for unknown, if the author is empty or there is no room for a new one."""
        if author and author not in self._numbers and len(self._numbers) < AUTHORS_MAX:
            self._numbers[author] = len(self._numbers) + 1
        return self._numbers.get(author, 0)

    def by_number(self) -> dict[int, Author]:
        return {number: _author_of(stored) for stored, number in self._numbers.items()}


@lru_cache(256)
def _author_of(stored: bytes) -> Author:
    old = _Author.FromString(stored)
    return Author(
        actor=old.actor[:ACTOR_CHARACTERS_MAX],
        operation=old.operation,
        client_id=old.entity_id or old.client_id,
        is_entity=bool(old.entity_id),
    )


def _seconds(duration: Any) -> int:
    """Return a duration in whole seconds. It is rounded up, because a fraction must not become 0, which means unlimited."""
    seconds = int(duration.seconds)
    return seconds + 1 if duration.nanos > 0 else seconds

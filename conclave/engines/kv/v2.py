"""Secrets by path, version 2 of the key/value engine: every write is a version that can be read, deleted and destroyed.

A path starts with an *area*, such as `data/` or `metadata/`, and the secret's name follows. A *deleted* version keeps its
data, and can be undeleted; a *destroyed* one has lost it. `records.py` stores the versions, and removes old ones. There,
`Secret` is the metadata of a secret and of all its versions.

With *check-and-set*, a write names the version that it replaces (`options.cas`), and fails if that is not the newest one; 0
means that there must be none.

`settings.py` changes the metadata, `generating.py` rotates values, and `moves.py` moves a secret. Version 1 is in
`v1.py`, the upgrade from it in `upgrade.py`. Source: Vault's API page "KV secrets engine, version 2"; messages and JSON
recorded from a real server.
"""

from collections.abc import Coroutine, Sequence
from functools import partial
from itertools import batched
from typing import Annotated, Any, Final, override

import msgspec
from msgspec import Meta, Raw, Struct

from conclave.engines.kv import generating, previews, reports, revisions, search, upgrade
from conclave.engines.kv.authors import describe_author
from conclave.engines.kv.records import (
    REMOVED_MAX,
    VERSIONS_MAX,
    Config,
    Secret,
    Version,
    add_version,
    change_versions,
    check_path,
    data_of,
    deleted,
    deletion_ns,
    destroyed,
    directories,
    emit_new_version,
    exists,
    load,
    load_config,
    load_to_change,
    remove,
    revision_of,
    shorten,
    undeleted,
)
from conclave.engines.kv.settings import (
    METADATA_NAMES,
    STORED_NAMES,
    MetadataPatch,
    MetadataWrite,
    Settings,
    given_settings,
    save_metadata,
)
from conclave.sdk import (
    Context,
    InvalidRequest,
    Later,
    MountContext,
    NotFound,
    Page,
    Response,
    Step,
    Storage,
    list_merged,
    operation,
    unsupported_operation,
)
from conclave.sdk.engine.levels import Grantable
from conclave.sdk.engine.previews import IncludedWrite, Preview
from conclave.sdk.engine.recovery import Move, MovingStore
from conclave.sdk.fields.bodies import bounded, merge_patch
from conclave.sdk.fields.values import SENT_BYTES_MAX, stored_json
from conclave.sdk.formats import format_duration, rfc3339
from conclave.sdk.search import Summary
lazy from conclave.engines.kv.moves import VersionedMove

DETAILED_MAX: Final = 256
"""Secrets with details in one listing; each needs the decryption of a record."""
DETAILED_VERSIONS_MAX: Final = 4096
"""Versions with details in one listing. The listing ends before the secret that would exceed this, but has at least one."""
SUBKEYS_BYTES_MAX: Final = 64 << 10
"""The largest secret whose keys are extracted without a thread, because it may have thousands."""

_WRONG_PATH: Final = (
    "Invalid path for a versioned K/V secrets engine. See the API docs for the appropriate API endpoints to use. "
    "If using the Vault CLI, use 'vault kv {}' for this operation."
)
_ROOT_PATH: Final = "Non-listing operations on the root of a K/V v2 mount are not supported."
_AREAS: Final = frozenset(
    {"data", "metadata", "delete", "undelete", "destroy", "rotate", "subkeys", "detailed-metadata"}
)
# For `access grant`: the capabilities that each level of a grant adds to the level before, by the path of a policy rule.
_LEVELS: Final = {
    "read": {
        "data/{path}": "read",
        "metadata/{path}": "read list scan",
        "detailed-metadata/{path}": "list scan",
        "subkeys/{path}": "read",
    },
    "write": {
        "data/{path}": "create update patch delete",
        **dict.fromkeys(("delete/{path}", "undelete/{path}", "rotate/{path}"), "update"),
    },
    # Settings such as `max_versions` destroy versions, too.
    "manage": {"data/{path}": "recover", "metadata/{path}": "create update patch delete", "destroy/{path}": "update"},
}
_UNSET: Final = Secret(created_ns=0, updated_ns=0)  # stands for a missing secret: no versions, and default settings
_decode_any_number = msgspec.json.Decoder(float_hook=float).decode  # the default rejects 1e999
_encode_sorted = msgspec.json.Encoder(order="sorted").encode


# -- fields --


class Write(Struct):
    """A new version."""

    data: Annotated[Raw, Meta(description="Required. The keys and values of the secret; at most 1 MiB as JSON.")] = Raw(
        b""
    )
    options: generating.Options = {}
    version: Annotated[int, Meta(description="Ignored.")] = 0


class ReadVersion(Struct):
    version: Annotated[int, Meta(description="The number of the version; the newest by default.")] = 0


class Names(Page):
    """A listing of secrets."""

    exclude_deleted: Annotated[bool, Meta(description="Leave out secrets whose newest version is deleted.")] = False


class Subkeys(Struct):
    """Options for the structure of a secret."""

    version: Annotated[int, Meta(description="The number of the version; the newest by default.")] = 0
    depth: Annotated[int, Meta(description="The levels of nested keys to show; 0: all.")] = 0


class VersionNumbers(Struct):
    versions: Annotated[list[int], Meta(description="Required. The numbers of the versions.")] = []


# -- the engine --


class Kv(MovingStore):
    """Versioned secrets by path."""

    type = "kv"
    importer = "conclave.engines.kv.importing:KvImporter"
    # The attributes below are described in `sdk/engine/base.py` and `sdk/engine/recovery.py`.
    # The web interface derives no pages from the patterns with these starts, which leaves only `config`.
    unlisted = (
        *("data/", "delete/", "destroy/", "detailed-metadata", "metadata", "rotate/", "subkeys/", "undelete/"),
        "{path...}",
    )
    # A request is also subject to the *guards*, such as a `deny`, at the other patterns of the first group that matches it:
    #
    #   request to          its group has              so
    #   metadata            nothing else               a policy that denies the details still allows the names
    #   detailed-metadata   metadata                   a policy that denies the names also denies the details
    #   rotate              nothing else               `included_write` is called, which happens only for paths in a group
    same_routes = (
        *(("metadata/{path...}",), ("metadata",), ("rotate/{path...}",)),
        *(("detailed-metadata/{path...}", "metadata/{path...}"), ("detailed-metadata", "metadata")),
    )
    # `descriptions`: a read of metadata shows no secret, so it needs no approval under a grant.
    grantable = (Grantable("{path...}", _LEVELS, has_folders=True, descriptions=("metadata/{path}",)),)
    # A worker or a standby may run these handlers, so they must have no effect outside their transaction.
    preparable = frozenset({"write", "patch"})
    # If the mount's deletion waits for an approval, these writes do not count as a change that stops it.
    transient_writes = ("delete/*", "destroy/*")
    secrets_area = "data/"
    searchable = search.VERSIONED
    reported = (reports.VERSIONED,)

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        area, _, name = path.partition("/")
        if area not in ("data", "metadata") or not name or name.endswith("/"):
            return None
        return exists(ctx, name)

    @override
    def included_write(self, ctx: Context, path: str) -> IncludedWrite | None:
        # A rotation writes to `data/`, so the guards of that path also hold for a request that causes one, now or later.
        return previews.generating_write(ctx, path)

    @override
    def preview_change(self, ctx: Context, path: str) -> Preview | None:
        return previews.versioned(ctx, path)

    @override
    def summarize(self, storage: Storage, directory: str, path: str, record: bytes) -> Summary:
        return search.summarize(storage, directory, path, record)

    @override
    def take_over(self, ctx: MountContext) -> None:
        """Convert each secret of version 1 to the first version of a versioned secret."""
        upgrade.begin(ctx)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Continue the upgrade, or rotate a secret."""
        if task == upgrade.TASK:
            await upgrade.run(ctx)
        else:
            await generating.run(ctx, task.removeprefix(generating.TASKS))

    @override
    def secret_at(self, ctx: Context, name: str) -> bytes | None:
        secret = load(ctx, name) or _UNSET
        newest = secret.versions.get(secret.current_version)
        is_readable = newest is not None and newest.is_readable(ctx.now_ns)
        return data_of(ctx.storage, name, secret, secret.current_version) if is_readable else None

    @override
    def recover(self, ctx: MountContext, name: str, data: bytes, past: Context | None) -> Response:
        """Write recovered data as a new version, without check-and-set.

        A secret that was removed also gets its settings back, if `past` gives the earlier state.
        """
        check_path(name)
        secret = load_to_change(ctx, name)
        if secret is None:
            earlier = (load(past, name) if past else None) or _UNSET
            setting_names = (*STORED_NAMES.values(), "custom_metadata", "upkeep")
            settings = {each: getattr(earlier, each) for each in setting_names}
            # `upkeep.generate` names the keys that are rotated automatically. Their period starts again, so that the
            # recovered values last for a whole one.
            if earlier.upkeep and earlier.upkeep.generate:
                settings["upkeep"] = msgspec.structs.replace(earlier.upkeep, rotated_ns=ctx.wall_ns)
            secret = Secret(ctx.wall_ns, ctx.wall_ns, **settings)
        secret = add_version(ctx, name, secret, load_config(ctx), data, "recover")
        generating.resume(ctx, name, secret)
        emit_new_version(ctx, "kv-v2/data-write", name, secret)
        return Response(_describe_version(ctx, secret, secret.current_version))

    @override
    def new_move(self) -> Move:
        return VersionedMove()

    # data

    # `is_repeatable` lets the server cache the response, unless a pending deletion makes it `depends_on_time`.
    @operation("data/{path...}", read=ReadVersion, is_repeatable=True)
    def read(self, ctx: Context, path: str, body: ReadVersion) -> Response:
        """Read a version of a secret, the newest by default."""
        secret = load(ctx, path)
        if secret is None:
            raise NotFound
        number = body.version if body.version > 0 else secret.current_version
        version = secret.versions.get(number)
        if version is None:
            raise NotFound
        # The data is stored as JSON text, so the response is joined from bytes, without decoding it.
        about = _encode_sorted(_describe_version(ctx, secret, number))
        if not version.is_readable(ctx.now_ns):
            return Response(Raw(b'{"data":null,"metadata":' + about + b"}"), status=404)
        data = data_of(ctx.storage, path, secret, number)
        ctx.note_use(reports.VERSIONED, path)
        return Response(Raw(b'{"data":%b,"metadata":%b}' % (data, about)), depends_on_time=bool(version.deletion_ns))

    @operation("data/{path...}", update=Write, body_bytes_max=SENT_BYTES_MAX)
    def write(self, ctx: MountContext, path: str, body: Write) -> Response:
        """Write a new version of a secret."""
        check_path(path)
        data = _checked_data(bytes(body.data))
        config = load_config(ctx)
        before = load_to_change(ctx, path)
        secret = before or Secret(ctx.wall_ns, ctx.wall_ns)
        _check_and_set(secret, config, body.options)
        # The last argument is the operation that the metadata shows with the version's author.
        secret = add_version(ctx, path, secret, config, data, "create" if before is None else "update")
        # Automatic rotation ends while a secret is deleted. This schedules it again.
        generating.resume(ctx, path, secret)
        emit_new_version(ctx, "kv-v2/data-write", path, secret)
        return Response(_describe_version(ctx, secret, secret.current_version))

    @operation("data/{path...}", patch=Write, body_bytes_max=SENT_BYTES_MAX)
    def patch(self, ctx: Context, path: str, body: Write) -> Response:
        """Write a new version as a merge patch (RFC 7396) of the newest."""
        check_path(path)
        change = _checked_data(bytes(body.data))
        config = load_config(ctx)
        secret = load_to_change(ctx, path)
        if secret is not None:
            _check_and_set(secret, config, body.options)
        newest = secret.versions.get(secret.current_version) if secret is not None else None
        if secret is None or newest is None:
            return Response(status=404, raw=b"", content_type="application/json")  # no body at all, as measured
        if not newest.is_readable(ctx.now_ns):
            return Response(_describe_version(ctx, secret, secret.current_version), status=404)
        before = data_of(ctx.storage, path, secret, secret.current_version)
        secret = add_version(ctx, path, secret, config, bounded(merge_patch(before, change)), "patch")
        emit_new_version(ctx, "kv-v2/data-patch", path, secret)
        return Response(_describe_version(ctx, secret, secret.current_version))

    @operation("rotate/{path...}", update=generating.Rotation)
    def rotate(self, ctx: MountContext, path: str, body: generating.Rotation) -> Response:
        """Write a version with new values for the keys in the metadata's `generate`. The values are not returned."""
        check_path(path)
        secret = load(ctx, path) or _UNSET
        _check_and_set(secret, load_config(ctx), body.options)
        secret = generating.rotate(ctx, path, secret, body.keys)
        return Response(_describe_version(ctx, secret, secret.current_version))

    @operation("data/{path...}", delete=True)
    def delete_newest(self, ctx: Context, path: str) -> Response:
        """Delete the newest version; it can be undeleted."""
        secret = load(ctx, path)
        if secret is not None:
            found = change_versions(ctx, path, [secret.current_version], deleted(ctx.now_ns), "delete")
            _emit_versions(ctx, "kv-v2/data-delete", path, "deleted_versions", found)
        return Response()

    @operation("delete/{path...}", update=VersionNumbers)
    def delete_versions(self, ctx: Context, path: str, body: VersionNumbers) -> Response:
        """Delete versions; they can be undeleted."""
        found = change_versions(ctx, path, _wanted(body), deleted(ctx.now_ns))
        _emit_versions(ctx, "kv-v2/delete", path, "deleted_versions", found)
        return Response()

    @operation("undelete/{path...}", update=VersionNumbers)
    def undelete(self, ctx: MountContext, path: str, body: VersionNumbers) -> Response:
        """Undelete versions; their `delete_version_after` starts again."""
        wanted = _wanted(body)
        secret = load(ctx, path)
        if secret is not None:
            change = undeleted(deletion_ns(secret, load_config(ctx), ctx.now_ns))
            found = change_versions(ctx, path, wanted, change, "undelete")
            generating.resume(ctx, path, secret)
            _emit_versions(ctx, "kv-v2/undelete", path, "undeleted_versions", found)
        return Response()

    @operation("destroy/{path...}", update=VersionNumbers)
    def destroy(self, ctx: Context, path: str, body: VersionNumbers) -> Response | Coroutine[Any, Any, Step]:
        """Destroy the data of versions permanently."""
        numbers = _wanted(body, "no version number provided")
        if len(numbers) > REMOVED_MAX:
            return _destroy_in_steps(ctx, path, numbers)
        return _destroy(path, numbers, ctx)

    @operation("subkeys/{path...}", read=Subkeys)
    def subkeys(self, ctx: Context, path: str, body: Subkeys) -> Response | Later:
        """Show the keys of a version without their values."""
        secret = load(ctx, path)
        if secret is None:
            raise NotFound
        number = body.version if body.version > 0 else secret.current_version
        if number not in secret.versions:
            raise NotFound
        about = _describe_version(ctx, secret, number)
        if not secret.versions[number].is_readable(ctx.now_ns):
            return Response({"metadata": about, "subkeys": None}, status=404)
        data = data_of(ctx.storage, path, secret, number)

        def shown() -> Response:
            keys = _decode_any_number(data)
            # An empty secret has no keys; an empty object within one is shown as null.
            return Response({"metadata": about, "subkeys": {} if keys == {} else _without_values(keys, body.depth)})

        async def later() -> Response:
            return await ctx.in_thread(shown)

        return shown() if len(data) <= SUBKEYS_BYTES_MAX else later()

    # metadata

    @operation("metadata", list=Names)
    @operation("metadata/{path...}", list=Names)
    def list_names(self, ctx: Context, body: Names, path: str = "") -> Response | Later:
        """List the names of secrets and folders."""
        select = partial(_is_undeleted, ctx, path) if body.exclude_deleted else bool  # `bool` selects every name.
        return list_merged(ctx.storage, directories(ctx, path), body, select=select)

    @operation("metadata", scan=Page)
    @operation("metadata/{path...}", scan=Page)
    def scan(self, ctx: Context, body: Page, path: str = "") -> Response | Later:
        """List the paths of all secrets below a folder."""
        return list_merged(ctx.storage, directories(ctx, path), body, is_deep=True)

    @operation("detailed-metadata", list=Page)
    @operation("detailed-metadata/{path...}", list=Page)
    def list_in_detail(self, ctx: Context, body: Page, path: str = "") -> Response | Later:
        """List the names of secrets and folders, with each secret's metadata."""
        return list_merged(ctx.storage, directories(ctx, path), _detailed(body), partial(_show_in_detail, ctx, path))

    @operation("detailed-metadata", scan=Page)
    @operation("detailed-metadata/{path...}", scan=Page)
    def scan_in_detail(self, ctx: Context, body: Page, path: str = "") -> Response | Later:
        """List the paths of all secrets below a folder, with their metadata."""
        show = partial(_show_in_detail, ctx, path)
        return list_merged(ctx.storage, directories(ctx, path), _detailed(body), show, is_deep=True)

    @operation("metadata/{path...}", read=True)
    def read_metadata(self, ctx: Context, path: str) -> Response:
        """Show the metadata of a secret and its versions. `?revision=true` adds `conclave_revision`, for DELETE."""
        secret = load(ctx, path)
        if secret is None:
            raise NotFound
        read_ns = ctx.last_use_ns(reports.VERSIONED, path)
        shown = _describe_secret(ctx, secret) | ({"last_read_time": rfc3339(read_ns)} if read_ns else {})
        if revisions.is_wanted(ctx):
            shown[revisions.FIELD] = revision_of(ctx, path)
        return Response(shown)

    @operation("metadata/{path...}", update=MetadataWrite)
    def write_metadata(self, ctx: MountContext, path: str, body: MetadataWrite) -> Response:
        """Create or change the metadata of a secret, which need not exist yet."""
        check_path(path)
        sent = ctx.request.parameters()
        if METADATA_NAMES.isdisjoint(sent):
            return Response()  # without fields nothing changes, not even the version of the metadata
        secret = load_to_change(ctx, path) or Secret(ctx.wall_ns, ctx.wall_ns)
        custom = body.custom_metadata if "custom_metadata" in sent else secret.custom_metadata  # null removes it
        save_metadata(ctx, path, secret, body, custom)
        ctx.emit("kv-v2/metadata-write", f"metadata/{path}")
        return Response()

    @operation("metadata/{path...}", patch=MetadataPatch)
    def patch_metadata(self, ctx: MountContext, path: str, body: MetadataPatch) -> Response:
        """Change the metadata of an existing secret; null resets a field."""
        secret = load_to_change(ctx, path)
        if secret is None:
            return Response(status=404, raw=b"", content_type="application/json")  # no body at all, as measured
        sent = ctx.request.parameters()
        if METADATA_NAMES.isdisjoint(sent):
            return Response()  # without fields nothing changes, not even the version of the metadata
        unset = [name for name, value in sent.items() if value is None]
        custom = {} if "custom_metadata" in unset else dict(secret.custom_metadata or {})
        for name, value in (body.custom_metadata or {}).items():
            if value is None:
                custom.pop(name, None)
            elif isinstance(value, str):
                custom[name] = value
            else:
                raise InvalidRequest(f'custom_metadata validation failed: the value of "{name}" is not a string')
        defaults = {stored: getattr(_UNSET, stored) for name, stored in STORED_NAMES.items() if name in unset}
        save_metadata(ctx, path, msgspec.structs.replace(secret, **defaults), body, custom)
        ctx.emit("kv-v2/metadata-patch", f"metadata/{path}")
        return Response()

    @operation("metadata/{path...}", delete=True)
    def delete_metadata(self, ctx: MountContext, path: str) -> Response | Coroutine[Any, Any, Step]:
        """Remove a secret with all its versions. With `?revision=` from GET, fail if the secret has changed since."""
        secret = load(ctx, path)
        if secret is not None and len(secret.versions) > REMOVED_MAX:
            return _remove_in_steps(ctx, path)
        return _remove(path, revisions.expected_by(ctx), ctx)

    # the mount

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Show the configuration of this mount."""
        config = load_config(ctx)
        return Response(
            {
                "cas_required": config.cas_required,
                "delete_version_after": format_duration(config.delete_version_after_seconds),
                "max_versions": config.max_versions,
                "metadata_cas_required": config.metadata_cas_required,
            }
        )

    @operation("config", update=Settings)
    def write_config(self, ctx: Context, body: Settings) -> Response:
        """Change the configuration of this mount."""
        given = given_settings(ctx, body)
        if "delete_version_after_seconds" in given:  # Any negative value turns automatic deletion off; -1 is stored.
            given["delete_version_after_seconds"] = max(-1, given["delete_version_after_seconds"])
        ctx.storage.put("config", msgspec.structs.replace(load_config(ctx), **given))
        ctx.emit("kv-v2/config-write", "config")
        return Response()

    @operation("{path...}", read=True)
    def wrong_read(self, ctx: Context, path: str) -> Response:
        """Reject: this path does not exist in a versioned mount."""
        return _wrong_path(ctx, path, "get")

    @operation("{path...}", update=True, writes=False)
    def wrong_write(self, ctx: Context, path: str) -> Response:
        """Reject: this path does not exist in a versioned mount."""
        return _wrong_path(ctx, path, "put")

    @operation("{path...}", list=True, scan=True)
    def wrong_list(self, ctx: Context, path: str) -> Response:
        """Reject: this path does not exist in a versioned mount."""
        return _wrong_path(ctx, path, "list")

    @operation("{path...}", delete=True, writes=False)
    def wrong_delete(self, ctx: Context, path: str) -> Response:
        """Reject: this path does not exist in a versioned mount."""
        return _wrong_path(ctx, path, "delete")


def _wrong_path(ctx: Context, path: str, command: str) -> Response:
    """Reject a request that no other route takes; `command` is the subcommand of `vault kv` that the warning suggests.

    If the path itself exists, as `destroy/a` does, only the operation is wrong. Any other path gets a 404 with a warning.
    """
    del ctx
    area, _, name = path.partition("/")
    if path == "config" and command == "delete":
        raise unsupported_operation()
    if area in _AREAS and (name or command == "list"):
        raise unsupported_operation()
    warning = _ROOT_PATH if area in _AREAS and area != "subkeys" else _WRONG_PATH.format(command)
    return Response(status=404, warnings=[warning])


# -- operations in steps --
# Each coroutine returns its last `Step`, a function that the core calls with a new context to get the response. `_remove` and
# `_destroy` take `ctx` last, so that `partial` turns them into steps.


async def _remove_in_steps(ctx: Context, path: str) -> Step:
    """Remove a secret with too many versions for one step, the oldest first."""
    expected = revisions.expected_by(ctx)  # the request's `?revision=`, if any; each change of a secret gives a new one

    def remove_oldest(step: Context) -> bool:
        """Return whether any versions were removed. This changes the revision, which the next step must then expect."""
        nonlocal expected
        revisions.check(expected, partial(revision_of, step, path))
        removed = shorten(step, path)
        if expected:
            expected = revision_of(step, path)
        _emit_versions(step, "kv-v2/destroy", path, "destroyed_versions", removed)
        return bool(removed)

    has_removed = True
    while has_removed:
        has_removed = await ctx.atomically(remove_oldest)
    return partial(_remove, path, expected)


async def _destroy_in_steps(ctx: Context, path: str, numbers: list[int]) -> Step:
    """Destroy more versions than fit into one step."""
    steps = [partial(_destroy, path, piece) for piece in batched(numbers, REMOVED_MAX, strict=False)]
    for step in steps[:-1]:
        await ctx.atomically(step)
    return steps[-1]


def _remove(path: str, expected: str | None, ctx: MountContext) -> Response:
    revisions.check(expected, partial(revision_of, ctx, path))
    if generating.keys_of(load(ctx, path)):
        ctx.unschedule(generating.TASKS + path)
    if remove(ctx, path):
        ctx.emit("kv-v2/metadata-delete", f"data/{path}")
    return Response()


def _destroy(path: str, numbers: Sequence[int], ctx: Context) -> Response:
    _emit_versions(ctx, "kv-v2/destroy", path, "destroyed_versions", change_versions(ctx, path, numbers, destroyed))
    return Response()


# -- events --


def _emit_versions(ctx: Context, event_type: str, path: str, field: str, numbers: list[int]) -> None:
    """Emit the change of some versions at the path that reads them, so that one rule of a policy covers all changes."""
    if numbers:
        ctx.emit(event_type, f"data/{path}", **{field: msgspec.json.encode(numbers).decode()})


# -- checks --


def _checked_data(sent: bytes) -> bytes:
    """Return the data of a write in its stored form."""
    if not sent:
        raise InvalidRequest("no data provided")
    data = stored_json(sent)
    if not data.startswith(b"{") and data != b"null":
        # Vault's message names the Go type of the value, which follows from the first character of its JSON.
        kind = {"[": "[]interface {}", '"': "string", "t": "bool", "f": "bool"}.get(chr(data[0]), "json.Number")
        raise InvalidRequest(
            f"error converting input for field \"data\": '' expected type 'map[string]interface {{}}', "
            f"got unconvertible type '{kind}'"
        )
    return data


def _check_and_set(secret: Secret, config: Config, options: dict[str, Any]) -> None:
    if "cas" in options:
        given = options["cas"] or 0
        try:
            expected = None if isinstance(given, float) else int(given)
        except TypeError, ValueError:
            expected = None
        if expected is None:
            raise InvalidRequest("error parsing check-and-set parameter")
        if expected != secret.current_version:
            raise InvalidRequest("check-and-set parameter did not match the current version")
    elif secret.cas_required or config.cas_required:
        raise InvalidRequest("check-and-set parameter required for this call")


def _wanted(body: VersionNumbers, problem: str = "No version number provided") -> list[int]:
    if not body.versions:
        raise InvalidRequest(problem)
    if len(body.versions) > VERSIONS_MAX:
        raise InvalidRequest(f"at most {VERSIONS_MAX} versions are allowed per request")
    return body.versions


# -- responses --


def _describe_version(ctx: Context, secret: Secret, number: int) -> dict[str, Any]:
    return {
        "created_time": rfc3339(secret.versions[number].created_ns),
        "custom_metadata": secret.custom_metadata,
        "deletion_time": _deletion_time(ctx, secret.versions[number]),
        "destroyed": secret.versions[number].is_destroyed,
        "version": number,
    }


def _deletion_time(ctx: Context, version: Version) -> str:
    return rfc3339(ctx.to_wall(version.deletion_ns)) if version.deletion_ns else ""


def _is_undeleted(ctx: Context, path: str, name: str) -> bool:
    # A folder, and a secret without versions, count as not deleted. So does a version whose deletion lies in the future.
    secret = load(ctx, _as_directory(path) + name)
    newest = None if secret is None else secret.versions.get(secret.current_version)
    return newest is None or not 0 < newest.deletion_ns <= ctx.now_ns


def _as_directory(path: str) -> str:
    return f"{path.rstrip('/')}/" if path.strip("/") else ""


def _detailed(page: Page) -> Page:
    return Page(page.after, min(page.limit, DETAILED_MAX) if page.limit > 0 else DETAILED_MAX)


def _show_in_detail(ctx: Context, path: str, names: list[str]) -> Response:
    """Return names, with the details of each secret within the limits."""
    if not names:
        raise NotFound
    directory = _as_directory(path)
    details: dict[str, Any] = {}
    versions = 0
    for name in names:
        secret = load(ctx, directory + name)
        versions += len(secret.versions) if secret is not None else 0
        if versions > DETAILED_VERSIONS_MAX and details:
            break
        details[name] = {} if secret is None else _describe_secret(ctx, secret)
    if len(details) == DETAILED_MAX or len(details) < len(names):
        ctx.warn(f"Only {len(details)} entries are listed in detail at once; continue with `after`.")
    return Response({"key_info": details, "keys": list(details)})


def _describe_secret(ctx: Context, secret: Secret) -> dict[str, Any]:
    authors = {number: describe_author(author) for number, author in secret.authors.items()}
    return {
        "cas_required": secret.cas_required,
        "created_time": rfc3339(secret.created_ns),
        "current_metadata_version": secret.metadata_version,
        "current_version": secret.current_version,
        "custom_metadata": secret.custom_metadata,
        "delete_version_after": format_duration(secret.delete_version_after_seconds),
        "last_updated_by": authors.get(secret.updated_by),
        "max_versions": secret.max_versions,
        "metadata_cas_required": secret.metadata_cas_required,
        "oldest_version": secret.oldest_version,
        "updated_time": rfc3339(secret.updated_ns),
        "versions": {
            str(number): {
                "created_by": authors.get(version.created_by),
                "created_time": rfc3339(version.created_ns),
                "deleted_by": authors.get(version.deleted_by),
                "deletion_time": _deletion_time(ctx, version),
                "destroyed": version.is_destroyed,
            }
            for number, version in secret.versions.items()
        },
        **reports.describe_upkeep(ctx, secret),
    }


def _without_values(data: Any, depth: int) -> Any:
    """Return nested objects with every value replaced by null, down to `depth` levels; 0: unlimited."""
    if not isinstance(data, dict) or not data:
        return None
    return {key: None if depth == 1 else _without_values(value, max(0, depth - 1)) for key, value in data.items()}

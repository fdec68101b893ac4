"""What a request would do to a secret, for approvers and policies, in both versions of the engine.

A control group can hold a write until it is approved. Its `Preview` lets approvers see which keys would change, and has a
*revision*: a text that changes if another request changes what this one would overwrite.

A secret's metadata can name keys whose values the engine generates, and a *rotation* gives them new values (`generating.py`).
So a rotation writes a version without a request to `data/`. `generating_write` describes that write, so that the *guards* of
`data/` apply to it: the `deny` rules, parameter rules and control groups of policies.

A `path` is relative to the mount. In version 2, its first segment is the *area*, such as `data` or `metadata`.
"""

from contextlib import suppress
from hashlib import sha256

from msgspec import Raw, Struct, json

from conclave.engines.kv import generating
from conclave.engines.kv.records import NO_UPKEEP, UNVERSIONED, Secret, data_of, load, revision_of
from conclave.engines.kv.settings import MetadataPatch, MetadataWrite, upkeep_after
from conclave.sdk import Context, Operation
from conclave.sdk.engine.previews import IncludedWrite, Preview
from conclave.sdk.errors import RequestError
from conclave.sdk.fields.bodies import canonical_object, decode_fields


class _Data(Struct):
    data: Raw = Raw(b"")


class _Versions(Struct):
    versions: list[int] = []


def unversioned(ctx: Context, path: str) -> Preview | None:
    """Preview a write or a deletion in version 1 of the engine; None for any other request."""
    if ctx.request.operation not in (Operation.UPDATE, Operation.DELETE) or not path or path.endswith("/"):
        return None
    record = UNVERSIONED + path
    data = canonical_object(ctx.request.body) if ctx.request.operation is Operation.UPDATE else b"{}"
    return Preview(read_path=path, revision=ctx.storage.revision(record), current=ctx.storage.get(record), data=data)


def versioned(ctx: Context, path: str) -> Preview | None:
    """Preview a change in version 2 of the engine; None if the request is no change, or a write without data.

    The revision covers what the request overwrites: versions, settings, or both.
    """
    area, _, name = path.partition("/")
    request = ctx.request
    secret = load(ctx, name) or Secret(created_ns=0, updated_ns=0)
    number = secret.current_version
    newest = secret.versions.get(number)
    revision = str(number)
    current = None
    if newest is not None and newest.is_readable(ctx.now_ns):
        # The number alone is not enough: if the secret is removed and written again, its numbers start again at 1.
        # `revision_of` would be too much: it also changes with the metadata, which a write of data does not overwrite.
        revision = f"{number}@{newest.created_ns}"
        current = data_of(ctx.storage, name, secret, number)
    # `metadata_version` can start again, too, so the secret's creation time is added.
    settings_revision = f"{secret.metadata_version}@{secret.created_ns}"
    # Unless a case below changes these, the preview shows that the current version loses all its keys.
    data = b"{}"
    is_patch = request.operation is Operation.PATCH
    has_keys = True  # False if the current version's keys stay as they are; approvers then see no list of keys
    match area, request.operation:
        # The condition also sets `data` to the request's. A write without data matches only the last case.
        case "data", Operation.UPDATE | Operation.PATCH if data := bytes(decode_fields(_Data, request)[0].data):
            canonical_object(data)  # It raises unless the data is a JSON object.
        case "data", Operation.DELETE:
            pass
        case "metadata", Operation.DELETE:  # It removes all versions and the settings.
            revision = revision_of(ctx, name)
        case "delete" | "undelete" | "destroy", Operation.UPDATE:
            # Only the versions that the request names count for the revision.
            fields, _ = decode_fields(_Versions, request)
            named = set(fields.versions)
            versions = (secret.versions[each] for each in sorted(named & secret.versions.keys()))
            states = [(each.created_ns, each.deletion_ns, each.is_destroyed) for each in versions]
            revision = sha256(json.encode(states)).hexdigest()
            # Keys are lost only if the request deletes or destroys the current version.
            has_keys = number in named and area != "undelete"
        # A write of metadata that causes rotations matches here. Any other one matches the next case.
        case "metadata" | "rotate", _ if write := generating_write(ctx, path):
            # A rotation patches the generated keys, and the settings decide which keys those are.
            revision = f"{revision} {settings_revision}"
            data = json.encode(write.fields["data"])
            is_patch = True
        case "metadata", Operation.UPDATE | Operation.PATCH:
            revision = settings_revision
            has_keys = False
        case _:
            return None
    return Preview(
        read_path=f"data/{name}",
        revision=revision,
        current=current,
        data=data,
        is_patch=is_patch,
        has_keys=has_keys,
        updated_ns=secret.updated_ns,
    )


def generating_write(ctx: Context, path: str) -> IncludedWrite | None:
    """Return the write to `data/` that a request causes by rotations; None if it causes none.

    A request to `rotate/` writes at once. A write of metadata causes later writes if it changes which keys are generated, or
    when. Its client must then also have the right to write the data (`needs_grant`). The generated values are not known
    yet, so each key has the value "".
    """
    area, _, name = path.partition("/")
    request = ctx.request
    if request.operation not in (Operation.UPDATE, Operation.PATCH):
        return None
    with suppress(RequestError):  # The handler rejects the request for the same reason.
        secret = load(ctx, name) or Secret(created_ns=0, updated_ns=0)
        if area == "rotate":
            rotation, _ = decode_fields(generating.Rotation, request)
            data = dict.fromkeys(generating.keys_of(secret, rotation.keys), "")
            options = {"options": rotation.options} if rotation.options else {}
            return IncludedWrite("data/{path...}", {"data": data, **options}, needs_grant=False)
        is_patch = request.operation is Operation.PATCH
        body = decode_fields(MetadataPatch, request)[0] if is_patch else decode_fields(MetadataWrite, request)[0]
        after = upkeep_after(ctx, secret, body)
        if generating.is_changed(secret.upkeep or NO_UPKEEP, after):
            return IncludedWrite("data/{path...}", {"data": dict.fromkeys(after.generate or (), "")}, needs_grant=True)
    return None

"""What a request that waits for an approval would do to a secret, in both versions of the engine."""

from msgspec import Raw, Struct

from conclave.engines.kv.records import UNVERSIONED, Secret, data_of, load
from conclave.sdk import Context, Operation
from conclave.sdk.engine.previews import Preview
from conclave.sdk.fields.bodies import canonical_object, decode_fields


class _Data(Struct):
    data: Raw = Raw(b"")


class _Versions(Struct):
    versions: list[int] = []


def unversioned(ctx: Context, path: str) -> Preview | None:
    """Preview a write or a deletion."""
    if ctx.request.operation not in (Operation.UPDATE, Operation.DELETE) or not path or path.endswith("/"):
        return None
    record = UNVERSIONED + path
    return Preview(path, ctx.storage.revision(record), ctx.storage.get(record), canonical_object(ctx.request.body))


def versioned(ctx: Context, path: str) -> Preview | None:
    """Preview a request that replaces, patches or removes the newest version."""
    area, _, name = path.partition("/")
    request, secret = ctx.request, load(ctx, name) or Secret(0, 0)
    number, data = secret.current_version, b"{}"
    match area, request.operation:
        case "data", Operation.UPDATE | Operation.PATCH if data := bytes(decode_fields(_Data, request)[0].data):
            canonical_object(data)
        case "data" | "metadata", Operation.DELETE:
            pass
        case "delete" | "destroy", Operation.UPDATE if number in decode_fields(_Versions, request)[0].versions:
            pass
        case _:
            return None
    newest, revision, current = secret.versions.get(number), str(number), None
    if newest is not None and newest.is_readable(ctx.now_ns):
        # Numbers start again after a removal. The record's own revision would also change with the metadata.
        revision, current = f"{number}@{newest.created_ns}", data_of(ctx.storage, name, secret, number)
    return Preview(f"data/{name}", revision, current, data, request.operation is Operation.PATCH)

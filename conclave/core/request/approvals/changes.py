"""What a held request would overwrite, and the keys of a secret that it adds, changes and removes.

A *held* request is stored until it is approved, and runs at its *release* (`holding.py`). It must not overwrite a change that
was made in between. So it is bound to a *revision* of its object. The revision comes from `Engine.preview_change`, or else is
a hash of the object's state. The request's values are never compared with that state: otherwise, a requester could test a
guess.

For example, a request to change a role waits for its approval, and somebody else edits the role meanwhile. The hash then
differs, and the release is rejected. The object's state is what the engine declares in `Engine.subjects`, or else the records
that a read of the same path uses.
"""

from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Raw

from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import router_at
from conclave.core.request.approvals.records import HeldRequest
from conclave.core.request.inner_reads import InnerRead
from conclave.core.routing.mounts import Mount
from conclave.crypto.primitives import hash_text
from conclave.sdk.engine import Engine, Operation
from conclave.sdk.engine.declarations import compile_pattern
from conclave.sdk.engine.previews import Preview
from conclave.sdk.errors import RequestError
from conclave.sdk.fields.bodies import canonical_object, merge_patch
from conclave.sdk.fields.descriptions import fields_of

OUTDATED: Final = "the object or secret has changed since this request was sent; it must be withdrawn and sent again"
_SCHEDULE: Final = ("rotation_period", "rotation_schedule", "rotation_window")


def preview_of(ctx: RequestContext) -> Preview | None:
    """Return the preview of the context's request, with a `read_path` that starts in its namespace.

    It is None if there is nothing to bind the request to: its path has no engine, or it neither writes nor uses a role.
    """
    view = ctx.view
    path = ctx.request.path
    location = router_at(view, path).locate(path, view.namespace)
    mount = location.mount
    if mount is None:
        return None
    engine = view.engine_of(mount)
    if engine is None:
        return None
    with suppress(RequestError):  # The handler rejects the request at its release.
        if preview := engine.preview_change(ctx.for_mount(mount), location.relative_path):
            return msgspec.structs.replace(preview, read_path=mount.path + preview.read_path)
    # The engine has no preview, so the revision is a hash of the state. A request for credentials, such as "creds/web", is
    # bound to the state of its role, even if it is a read.
    role = _role_behind(engine, location.relative_path)
    is_write = ctx.request.operation in (Operation.UPDATE, Operation.PATCH, Operation.DELETE)
    if not (role or is_write):
        return None
    state = msgspec.to_builtins(_state_of(ctx, engine, mount, role or location.relative_path), str_keys=True)
    text = msgspec.json.encode(state, order="sorted").decode()
    return Preview(read_path=path, revision=hash_text(text, "conclave-held"), current=None, has_keys=False)


def _role_behind(engine: Engine, path: str) -> str:
    """Return the path of the role that a request uses, if the engine declares one in `Engine.subjects`; otherwise ""."""
    for subject in engine.subjects:
        if not subject.role:
            continue
        if fits := compile_pattern(subject.pattern).fullmatch(path):
            role_name = fits[1]
            return subject.role + role_name  # such as "roles/" and "web"
    return ""


def _state_of(ctx: RequestContext, engine: Engine, mount: Mount, path: str) -> object:
    """Return the state that the engine declares for a path, or else that behind its read."""
    read = InnerRead(ctx.view, ctx.runtime, mount, path)
    for subject in engine.subjects:
        if fits := compile_pattern(subject.pattern).fullmatch(path):
            with suppress(RequestError):  # The handler rejects it at the release.
                return subject.state(ctx.for_mount(mount), *fits.groups()) if subject.state else read.data()
    # A path such as `users/{name}/password` cannot be read. It is a part of the object above it, whose state counts.
    route = read.route(ctx.request.operation)
    is_below_object = route is not None and route.declaration.pattern.rpartition("/")[0].endswith("}")
    if is_below_object and read.route(Operation.READ) is None:
        parent_path = path.rpartition("/")[0]
        return _state_of(ctx, engine, mount, parent_path)
    return _stored_state(read, ctx)


def _stored_state(read: InnerRead, ctx: RequestContext) -> object:
    """Return the mount's records that a read uses; they also have the passwords that it does not show.

    In two cases, return the settings that the read shows instead:

    * The read uses no record of the mount. A policy, for example, is stored elsewhere.
    * The object is rotated on a schedule, so its records change without anybody's edit. But if the request sets a *hidden*
      field, a text that the read does not show, the records still count.
    """
    records = read.watch_records()
    shown = read.data() or {}  # This runs the read, which fills `records.paths`.
    write = read.route(Operation.UPDATE)
    fields = fields_of(write.declaration.fields) if write and write.declaration.fields else ()
    record_paths = {path for path in records.paths if path and not path.endswith("/")}
    # The text fields of the write that the read does not show, such as a password. Those of the schedule never count.
    hidden = {field.name for field in fields if field.kind == "string"}.difference(shown, _SCHEDULE)
    if record_paths:
        has_schedule = any(map(shown.get, _SCHEDULE))
        if not has_schedule or hidden.intersection(ctx.request.parameters()):
            return {path: records.get(path) for path in record_paths}
    setting_names = [field.read_name or field.name for field in fields]
    return {name: shown[name] for name in ("accessor", *setting_names) if name in shown}


def has_changed(preview: Preview | None, held: HeldRequest) -> bool:
    """Tell whether a request would run over a change that was made after it was sent."""
    revision = held.approval.revision
    if preview is None or revision == preview.revision:
        return False
    # The revisions differ. That means a change, unless release 0.4.0 has stored the request:
    #
    #   the stored revision                                 the object has changed if
    #   none (0.4.0)                                        it was written after the request
    #   a hash of the changed keys' names (0.4.0, for a     it was written after the request or at an unknown time, or the
    #   patch or a deletion)                                names differ now
    #   any other                                           always, because that is no hash of the names
    view = held.view
    created_ns = held.token.created_ns
    # `created_ns` is the cluster's time, and `updated_ns` the wall clock's. The wall clock may have jumped since the request.
    # So `created_ns` is converted with the clocks of then and with those of now, and the earlier date counts.
    sent_wall_ns = min(view.to_wall(created_ns), view.to_wall(created_ns, as_of_ns=view.now_ns))
    is_written_since = preview.updated_ns > sent_wall_ns
    if revision is None:
        return is_written_since
    names = msgspec.json.encode(changed_keys(preview, compares_values=False)).decode()
    is_hash_of_same_names = revision == hash_text(names, "conclave-held")
    is_write_time_unknown = not preview.updated_ns
    return is_written_since or is_write_time_unknown or not is_hash_of_same_names


def changed_keys(preview: Preview, *, compares_values: bool) -> dict[str, list[str]]:
    """Return the added, changed and removed keys. Without a comparison, each overwritten key counts as changed."""
    current = preview.current or b"{}"
    before = _members(current)
    sent = _members(preview.data)
    after = _members(merge_patch(current, preview.data)) if preview.is_patch else sent
    changed = before.keys() & after.keys() & sent.keys()
    if compares_values:
        changed = {key for key in changed if before[key] != after[key]}
    return {
        "added": sorted(after.keys() - before.keys()),
        "changed": sorted(changed),
        "removed": sorted(before.keys() - after.keys()),
    }


def _members(text: bytes) -> dict[str, Raw]:
    return msgspec.json.decode(canonical_object(text), type=dict[str, Raw])

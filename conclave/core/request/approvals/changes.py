"""What a held request would overwrite, and the keys of a secret that it adds, changes and removes.

A request never runs over a later change: it is bound to a revision of its object. That comes from `Engine.preview_change`,
or else from the read of the request's path. The request's values never decide whether it is held or runs: otherwise, a
requester could test a guess.
"""

from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Raw

from conclave.core.context.own_reads import OwnRead
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import router_at
from conclave.core.identity.groups import EXTERNAL
from conclave.core.request.approvals.records import HeldRequest
from conclave.crypto.primitives import hash_text
from conclave.sdk.engine import Operation
from conclave.sdk.engine.previews import Preview
from conclave.sdk.errors import RequestError
from conclave.sdk.fields.bodies import canonical_object, merge_patch

OUTDATED: Final = "the object or secret has changed since this request was sent; it must be withdrawn and sent again"
_PARTS: Final = ("config", "password", "policies")
"""The ends of routes that write a part of the object above them, as `users/NAME/password` does."""


def preview_of(ctx: RequestContext) -> Preview | None:
    """Return the preview of the context's request, with a `read_path` that starts in its namespace."""
    view, path = ctx.view, ctx.request.path
    location = router_at(view, path).locate(path, view.namespace)
    if (mount := location.mount) is not None and (engine := view.engine_of(mount)) is not None:
        with suppress(RequestError):  # The handler rejects it at the release.
            if preview := engine.preview_change(ctx.for_mount(mount), location.relative_path):
                return msgspec.structs.replace(preview, read_path=mount.path + preview.read_path)
        if ctx.request.operation in (Operation.UPDATE, Operation.PATCH, Operation.DELETE):
            read = OwnRead(view, ctx.runtime, mount, location.relative_path)
            whole, _, part = location.relative_path.rpartition("/")
            if part in _PARTS and read.route(Operation.READ) is None:
                read = OwnRead(view, ctx.runtime, mount, whole)
            return Preview(path, _revision_by_read(read), None, has_keys=False)
    return None


def _revision_by_read(read: OwnRead) -> str:
    """Return a hash of the mount's records that a read uses; they also have the passwords that it does not show.

    Policies, mounts and identities are stored elsewhere. For them, the shown settings count, but no status.
    """
    shown, write = read.data() or {}, read.route(Operation.UPDATE)
    state = {path: read.records.revision(path) for path in read.records.paths if path and not path.endswith("/")}
    if not state and write is not None and write.declaration.fields is not None:
        if shown.get("type") == EXTERNAL:  # Logins change the members of such a group.
            shown.pop("member_entity_ids", None)
        names = ("accessor", *write.declaration.fields.__struct_encode_fields__)
        state = {name: shown[name] for name in names if name in shown}
    return hash_text(msgspec.json.encode(state, order="sorted").decode(), "conclave-held")


def has_changed(preview: Preview | None, held: HeldRequest) -> bool:
    """Tell whether a request would run over a change that was made after it was sent."""
    revision = held.approval.revision
    if preview is None or revision == preview.revision:
        return False
    # Release 0.4.0 stored no revision, or for a patch or a deletion only a hash of names. Then the time decides.
    is_newer = preview.updated_ns > held.view.to_wall(held.token.created_ns)
    if revision is None:
        return is_newer
    names = msgspec.json.encode(changed_keys(preview, compares_values=False)).decode()
    return is_newer or not preview.updated_ns or revision != hash_text(names, "conclave-held")


def changed_keys(preview: Preview, *, compares_values: bool) -> dict[str, list[str]]:
    """Return the added, changed and removed keys. Without a comparison, each overwritten key counts as changed."""
    current = preview.current or b"{}"
    before, sent = _members(current), _members(preview.data)
    after = _members(merge_patch(current, preview.data)) if preview.is_patch else sent
    overwritten = before.keys() & after.keys() & sent.keys()
    return {
        "added": sorted(after.keys() - before.keys()),
        "changed": sorted(key for key in overwritten if not compares_values or before[key] != after[key]),
        "removed": sorted(before.keys() - after.keys()),
    }


def _members(text: bytes) -> dict[str, Raw]:
    return msgspec.json.decode(canonical_object(text), type=dict[str, Raw])

"""The keys of a secret that a held request adds, changes and removes, from `Engine.preview_change`.

A request runs only while what its approvers see is true. For a whole new secret, they may see which values stay, so any
write in between stops it. For a patch or a deletion, they see only names, so only a change of these stops it.
Values never decide whether a request is held or runs: otherwise, a requester could test a guess.
"""

from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Raw

from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import router_at
from conclave.crypto.primitives import hash_text
from conclave.sdk.engine.previews import Preview
from conclave.sdk.errors import RequestError
from conclave.sdk.fields.bodies import canonical_object, merge_patch

OUTDATED: Final = "the secret has changed since this request was sent; it must be withdrawn and sent again"


def preview_of(ctx: RequestContext) -> Preview | None:
    """Return the preview of the context's request, with a `read_path` that starts in its namespace."""
    view, path = ctx.view, ctx.request.path
    location = router_at(view, path).locate(path, view.namespace)
    if (mount := location.mount) is not None and (engine := view.engine_of(mount)) is not None:
        with suppress(RequestError):  # The handler rejects it at the release.
            if preview := engine.preview_change(ctx.for_mount(mount), location.relative_path):
                return msgspec.structs.replace(preview, read_path=mount.path + preview.read_path)
    return None


def revision_of(preview: Preview | None) -> str | None:
    """Return what must stay the same until the request runs."""
    if preview is None:
        return None
    if not preview.is_patch and _members(preview.data):
        return preview.revision
    return hash_text(msgspec.json.encode(changed_keys(preview, compares_values=False)).decode(), "conclave-held")


def has_changed(preview: Preview | None, revision: str | None) -> bool:
    """Tell whether a request has another effect by now. One that no longer touches the current secret may run."""
    return revision is not None and revision_of(preview) not in (None, revision)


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

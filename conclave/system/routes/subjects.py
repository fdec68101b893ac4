"""The state that must stay the same while a request to `sys/` waits for its approval.

An approver agrees to a request as things are then. If a mount is replaced while its deletion waits, the approval must not
apply to the new mount. So each `Subject` here has a pattern of paths, and a function that returns the state that such a
request depends on; None if the object does not exist. The approved request runs only if the result is unchanged. Without a
function, the response to a read of the path counts. The first matching pattern applies.

The deletion of a mount or a namespace also depends on its content. For that, the state includes a *watch*: a random value
that is stored when the request begins to wait, and that the next write there removes (`core/request/approvals/watches.py`).
"""

from functools import partial
from typing import Final

from conclave.core.context.request_context import RequestContext
from conclave.core.request.approvals.watches import watch
from conclave.core.request.namespace_routing import descend
from conclave.core.routing.mounts import normalize
from conclave.sdk.engine import Operation
from conclave.sdk.engine.previews import Subject
from conclave.sdk.fields.bodies import decode_fields
from conclave.system.keys.routes.namespace_seals import child_named
from conclave.system.routes.audit import device_at
from conclave.system.routes.mounts import Remount


def _mount(ctx: RequestContext, path: str, *, is_auth: bool) -> object:
    is_deletion = ctx.request.operation is Operation.DELETE
    if not is_deletion:  # `mounts/secret/tune` is about the mount `secret/`.
        path = path.removesuffix("/tune")
    mount = ctx.view.router.locate(normalize(path, is_auth=is_auth)).mount
    if mount is None:
        return None
    watched = watch(ctx, mount.uuid) if is_deletion else False
    return mount, watched


def _moved_mount(ctx: RequestContext) -> object:
    body, _unknown_names = decode_fields(Remount, ctx.request)
    # The path may start with namespaces. `descend` returns the view of the last one, and the path within it.
    view, path = descend(ctx.view, body.from_.strip("/") + "/")
    mount = view.router.locate(path).mount
    return None if mount is None else mount.uuid


def _namespace(ctx: RequestContext, name: str) -> object:
    child = child_named(ctx, name)
    if child is None:
        return None
    is_deletion = ctx.request.operation is Operation.DELETE
    watched = watch(ctx, child.id) if is_deletion else False
    return child.uuid, child.metadata, watched


SUBJECTS: Final = (
    Subject("audit/{path...}", device_at),
    Subject("config/auditing/request-headers/{header}"),
    Subject("mounts/{path...}", partial(_mount, is_auth=False)),
    Subject("auth/{path...}", partial(_mount, is_auth=True)),
    Subject("remount", _moved_mount),
    Subject("namespaces/{name}/delete-sealed", _namespace),
    Subject("namespaces/{path...}", _namespace),
)

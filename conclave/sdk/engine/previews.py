"""The types with which an engine tells the core what a request would do, before it runs.

A policy can hold a request until other people approve it. They need to see its effect, and the request must not run if the
state that they have judged changes meanwhile.

* `Preview`, from `Engine.preview_change`: the effect on a secret.
* `Subject`, in `Engine.subjects`: the state that a request without a preview depends on.
* `IncludedWrite`, from `Engine.included_write`: a further write that the request causes, so that policies can judge it, too.
"""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct


class Preview(Struct, frozen=True):
    """The effect of a request on a secret that is a JSON object. Only the names of keys are shown.

    Attributes:
        read_path: reads the secret, relative to the mount. The right to do so decides what a client is shown.
        revision: changes with each write that the request would overwrite, and tells nothing about its content.
        current: the secret's JSON text; None if it is absent or deleted.
        data: the object that replaces it; an empty one for a deletion.
        is_patch: whether `data` is a merge patch instead.
        has_keys: False if the request changes only settings or older versions.
        updated_ns: the wall time of the secret's last write; 0 if it is unknown.
    """

    read_path: str
    revision: str
    current: bytes | None
    data: bytes = b"{}"
    is_patch: bool = False
    has_keys: bool = True
    updated_ns: int = 0


class Subject(Struct, frozen=True):
    """The state that must stay the same while a write to a pattern waits for its approval.

    Attributes:
        pattern: of the route, such as "config/{name}".
        state: gets the context and the pattern's placeholders, and returns that state as a value that JSON can encode.
            Without it, the response to a read of the same path is the state.
        role: replaces `state` for a route that issues credentials, even if it is a read. It is the path before the role's
            name: with `Subject("creds/{name}", role="roles/")`, a request to "creds/web" depends on "roles/web".
    """

    pattern: str
    state: Callable[..., object] | None = None
    role: str = ""


class IncludedWrite(Struct, frozen=True):
    """A write at another route that a request causes, now or later. For example, kv's `rotate/app` writes `data/app`.

    The *guards* of that route hold for the request: a `deny`, parameter rules and control groups in policies.

    Attributes:
        pattern: of that route, with the placeholders of the request's own.
        fields: those that the write would have there, for parameter rules.
        needs_grant: whether the client's policies must also permit the write, instead of only not restricting it.
    """

    pattern: str
    fields: Mapping[str, Any]
    needs_grant: bool

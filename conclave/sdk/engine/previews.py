"""What a request would do to a secret: for approvers (`Engine.preview_change`), and for policies (`included_write`)."""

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

    `state` gets the context and the placeholders, and returns what JSON can encode. Without it, the read's response counts.
    A pattern that issues credentials, also by a read, has `role` instead: the path before its role's name, such as "roles/".
    """

    pattern: str
    state: Callable[..., object] | None = None
    role: str = ""


class IncludedWrite(Struct, frozen=True):
    """A write at another route that a request causes, now or later. The guards of that route hold for the request.

    Attributes:
        pattern: of that route, with the placeholders of the request's own.
        fields: those that the write would have there, for parameter rules.
        needs_grant: whether a rule must also grant the write.
    """

    pattern: str
    fields: Mapping[str, Any]
    needs_grant: bool

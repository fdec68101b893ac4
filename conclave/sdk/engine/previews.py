"""What `Engine.preview_change` returns, so that approvers see which keys of a secret a request changes."""

from msgspec import Struct


class Preview(Struct, frozen=True):
    """The effect of a request on a secret that is a JSON object. Only the names of keys are shown.

    Attributes:
        read_path: reads the secret, relative to the mount. The right to do so decides what a client is shown.
        revision: changes with each write of the secret, and tells nothing about its content.
        current: the secret's JSON text; None if it is absent or deleted.
        data: the object that replaces it; an empty one for a deletion.
        is_patch: whether `data` is a merge patch instead.
    """

    read_path: str
    revision: str
    current: bytes | None
    data: bytes = b"{}"
    is_patch: bool = False

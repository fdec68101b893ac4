"""The one error of the snapshot's reader."""

from conclave.formats.text import printable, shortened


class Unreadable(Exception):
    """The snapshot cannot be read with these keys. The message is one line without a full stop, and has no secret."""

    def __init__(self, message: str) -> None:
        super().__init__(shortened(printable(message)))  # it may quote the file


def damaged(cause: str) -> Unreadable:
    return Unreadable(f"the snapshot is damaged ({cause}); copy it again, or save a new one")

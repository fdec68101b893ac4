"""The only error that reading a snapshot of Vault or OpenBao raises (`snapshot.py`)."""

from typing import Final

from conclave.formats.text import printable, shortened

MESSAGE_CHARACTERS_MAX: Final = 2000


class Unreadable(Exception):
    """The snapshot cannot be read with these keys. The message is one line without a full stop, and has no secret."""

    def __init__(self, message: str) -> None:
        # The message may quote the file, and so have any length and any characters.
        super().__init__(shortened(printable(message), MESSAGE_CHARACTERS_MAX))


def damaged(cause: str) -> Unreadable:
    return Unreadable(f"the snapshot is damaged ({cause}); copy it again, or save a new one")

"""Names of users, roles and libraries: in lower case, and with slashes if they are nested."""

import re
from typing import Annotated, Final

from msgspec import Meta

from conclave.sdk import unsupported_path

NAME_CHARACTERS_MAX: Final = 512
type UserName = Annotated[str, Meta(max_length=1_024)]
_NAME: Final = re.compile(r"\w([\w.-]*\w)?(/\w([\w.-]*\w)?)*", re.ASCII)


def checked(name: str) -> str:
    """Return a name as it is kept.

    Raises:
        NotFound: it cannot be one, so there is no such path.
    """
    if len(name) > NAME_CHARACTERS_MAX or not _NAME.fullmatch(name):
        raise unsupported_path()
    return name.lower()

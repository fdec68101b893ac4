"""Checks the names in the LDAP engine's requests.

Roles and libraries (sets of accounts that clients check out) are named in paths. Such a name is stored in lower case, and has
slashes if it is nested: `shop/db`. A `UserName` names a user of the directory in a field; only its length is limited here.
"""

import re
from typing import Annotated, Final

from msgspec import Meta

from conclave.sdk import unsupported_path

NAME_CHARACTERS_MAX: Final = 512
type UserName = Annotated[str, Meta(max_length=1_024)]
# Segments with slashes between them. Dots and dashes may occur only inside a segment.
_NAME: Final = re.compile(r"\w([\w.-]*\w)?(/\w([\w.-]*\w)?)*", re.ASCII)


def checked(name: str) -> str:
    """Return the name of a role or library in lower case, as it is stored.

    Raises:
        NotFound: the name is invalid, so the engine has no such path.
    """
    if len(name) > NAME_CHARACTERS_MAX or not _NAME.fullmatch(name):
        raise unsupported_path()
    return name.lower()

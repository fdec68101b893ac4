"""Checks the names that clients give to the signer's rules (`rules.py`) and external keys (`external_keys.py`). Pure.

All rules share one record, and so do all external keys. So these names are never paths in storage, and their listings do
not come from there.
"""

import re
from typing import Final

from conclave.sdk import InvalidRequest

NAME_CHARACTERS_MAX: Final = 128
_NAME: Final = re.compile(r"[A-Za-z0-9_.-]+")


def check_name(name: str) -> None:
    """Raise `InvalidRequest` unless a name is fit for messages and audit records."""
    if len(name) > NAME_CHARACTERS_MAX or not _NAME.fullmatch(name):
        raise InvalidRequest(f'a name has at most {NAME_CHARACTERS_MAX} letters, digits, "-", "_" and "."')

"""What PostgreSQL gets for the placeholder `{{password}}` in a role's statements.

PostgreSQL logs statements, so by default it gets a *SCRAM verifier* instead of the password's text. A verifier is the salted
hash that PostgreSQL stores, and nobody can log in with it. `CREATE ROLE … PASSWORD '{{password}}'` accepts either form. But a
statement that inserts the password into a table needs the text, so `may_need_text` looks for such uses.

Source: RFC 5802 and RFC 7677 for SCRAM-SHA-256; RFC 4013 for passwords that are not ASCII.
"""

import base64
import hashlib
import hmac
import os
import re
import stringprep
import unicodedata
from collections.abc import Sequence
from typing import Final

from conclave.sdk.databases import Rejected
from conclave.sdk.databases.statements import expanded

SCRAM_ROUNDS: Final = 4096
_PROHIBITED: Final = (
    *(stringprep.in_table_a1, stringprep.in_table_c21_c22, stringprep.in_table_c3, stringprep.in_table_c4),
    *(stringprep.in_table_c6, stringprep.in_table_c7, stringprep.in_table_c8, stringprep.in_table_c9),
)
"""Tests for characters that SASLprep rejects, such as unassigned and control characters. The tables are in RFC 3454."""
_PASSWORD: Final = re.compile(r"\{\{\s*+password\s*+\}\}")
_KEYWORD: Final = re.compile(r"\bpassword\b", re.IGNORECASE)
_USES_TEXT: Final = re.compile(
    r"\b(?:insert\s++into|update\s++\S{1,256}+\s++set|user\s++mapping|(?:crypt|digest|hmac|md5|sha\d++)\s*+\()",
    re.IGNORECASE,
)
"""SQL that stores a value in a table or a user mapping, or passes it to a hash function."""


def check_takes_verifier(statements: Sequence[str]) -> None:
    """Raise `Rejected` if the statements may need the password as text. With a verifier, no login would work."""
    if may_need_text(statements):
        raise Rejected(
            "{{password}} is a SCRAM verifier by default, and the statements may need the text; set the connection's "
            "password_authentication to password for the text, or to scram-sha-256 if you want the verifier"
        )


def may_need_text(statements: Sequence[str]) -> bool:
    """Tell whether a statement with `{{password}}` may need the text. This is a guess, and parses no SQL.

    A verifier is taken to work only if both of these hold:

    * The statement does not match `_USES_TEXT`.
    * The word PASSWORD is in the statement, or in an earlier one of the same string. The placeholder does not count as that.
    """
    for text in expanded(statements):
        has_keyword = False
        for single in text.split(";"):
            has_keyword = has_keyword or bool(_KEYWORD.search(_PASSWORD.sub("", single)))
            if _PASSWORD.search(single) and (_USES_TEXT.search(single) or not has_keyword):
                return True
    return False


def scram_verifier(password: str, salt: bytes = b"") -> str:
    """Return what PostgreSQL stores of a password, so that the password itself does not reach its log."""
    salt = salt or os.urandom(16)
    salted = hashlib.pbkdf2_hmac("sha256", _as_clients_hash(password).encode(), salt, SCRAM_ROUNDS)
    client_key = hmac.digest(salted, b"Client Key", "sha256")
    stored = hashlib.sha256(client_key).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    salt_text, stored_text, server_text = (base64.b64encode(each).decode() for each in (salt, stored, server_key))
    return f"SCRAM-SHA-256${SCRAM_ROUNDS}:{salt_text}${stored_text}:{server_text}"


def _as_clients_hash(password: str) -> str:
    """Normalise a password as clients do before they hash it: with SASLprep (RFC 4013).

    Like libpq, leave the password as it is if SASLprep rejects it.
    """
    is_space = stringprep.in_table_c12
    maps_to_nothing = stringprep.in_table_b1
    is_right_to_left = stringprep.in_table_d1
    is_left_to_right = stringprep.in_table_d2
    spaced = (" " if is_space(each) else each for each in password)
    mapped = "".join(each for each in spaced if not maps_to_nothing(each))
    if not mapped or any(is_prohibited(each) for each in mapped for is_prohibited in _PROHIBITED):
        return password
    if any(map(is_right_to_left, mapped)):
        is_enclosed = is_right_to_left(mapped[0]) and is_right_to_left(mapped[-1])
        if not is_enclosed or any(map(is_left_to_right, mapped)):
            return password
    return unicodedata.normalize("NFKC", mapped)

"""Decides which values of the API are secrets, which a page must not send before the person asks. Pure.

An engine can *mark* a field of an operation as confidential, or as `NOT_SECRET` (`sdk/fields/marks.py`). Such a mark decides.
Without one, the field's name or the value's text decides, so that an engine without marks is safe.
"""

import re
from typing import Any, Final

from conclave.sdk.fields.descriptions import Field

_SECRET_NAME: Final = re.compile(
    r"(?:\A|[-_])(?:pass(?:word|phrase|wd)?|bindpass|secret|secret_id|token|jwt|pin|authorization"
    r"|(?:private|secret|api|access)_?key)\Z",
    re.IGNORECASE,
)
_SUSPECT_NAME: Final = re.compile(
    r"(?:\A|_)(?:(?<!public_)(?<!token_)key|code|otp|seed|credentials?|role_id)(?<!postal_code)\Z"
    r"|\A(?:value|data|backup|plaintext)\Z"
)
"""Names that may mean a secret, but are often harmless. The value of such a field is hidden. But people type into an ordinary
input instead of one for passwords, and such a key within an object does not make the object a secret."""
_SECRET_TEXT: Final = re.compile(
    r"PRIVATE KEY-----|://[^/@:\s]{0,256}:(?!\{\{)[^/@\s]{1,1024}@|[?&](?:password|secret|token)=(?!\{\{)"
)
"""A private key in PEM, or a URL with a password or a secret parameter. A template such as `{{password}}` is no secret."""
_PLACEHOLDER: Final = re.compile(r"\*{3,}|x{3,}|•+|\W?redacted\W?", re.IGNORECASE)


def takes_secret(field: Field) -> bool:
    """Whether people type a secret into a field."""
    if field.is_confidential is not None:
        return field.is_confidential
    return field.kind == "string" and _SECRET_NAME.search(field.name) is not None


def is_secret(field: Field, value: Any) -> bool:
    """Whether a value of a field is a secret, or contains one."""
    if not value or value is True:
        return False
    if field.is_confidential is not None:
        return field.is_confidential
    # With a `redaction`, the engine has already removed the value's secret parts, or replaced them by a placeholder.
    if field.redaction is not None or field.choices:
        return False
    # A field with `is_data` has the client's own JSON, which may be anything.
    return field.is_data or _SUSPECT_NAME.search(field.name) is not None or _has_secret(field.name, value)


def is_placeholder(value: Any) -> bool:
    """Whether a read has returned something like "********" instead of a secret."""
    return isinstance(value, str) and _PLACEHOLDER.fullmatch(value) is not None


def _has_secret(name: str, value: Any) -> bool:
    if not value or value is True:
        return False
    if _SECRET_NAME.search(name):
        return True
    if isinstance(value, dict):
        return any(_has_secret(key, member) for key, member in value.items())
    if isinstance(value, list):
        return any(_has_secret("", each) for each in value)
    return isinstance(value, str) and _SECRET_TEXT.search(value) is not None

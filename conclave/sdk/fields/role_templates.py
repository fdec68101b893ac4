"""Fills the identity templates of a role for one request, within a budget.

A template such as `{{identity.entity.name}}` stands for a value of the client's entity. A short role can name a long value
many times, and so make each request expensive. So the templates are counted before they are filled, and the characters of
the results afterwards.
"""

from typing import Final

from conclave.sdk.engine import MountContext
from conclave.sdk.errors import InvalidRequest

TEMPLATES_MAX: Final = 256
"""Each one takes a read, and its value has up to 64 KiB."""
FILLED_CHARACTERS_MAX: Final = 128 << 10
"""Twice the metadata of an entity."""


class RoleTemplates:
    """The budget for one field of a role, named `field` in messages. All calls of `fill` count towards it."""

    def __init__(self, ctx: MountContext, field: str) -> None:
        self._ctx = ctx
        self._field = field
        self._templates = self._characters = 0

    def fill(self, text: str, forbidden: str = "") -> str | None:
        """Return a text with its templates filled by `MountContext.fill_identity`; None if one has no value.

        Raises:
            InvalidRequest: a value contains one of the `forbidden` characters, or the field has exceeded its budget.
        """
        if "{{" not in text:
            return text
        self._templates += text.count("{{")
        if self._templates > TEMPLATES_MAX:
            raise InvalidRequest(f"the role's {self._field} has more than {TEMPLATES_MAX} templates")
        filled = self._ctx.fill_identity(text, forbidden)
        self._characters += len(filled or "")
        if self._characters > FILLED_CHARACTERS_MAX:
            raise InvalidRequest(
                f"the templates in the role's {self._field} yield more than {FILLED_CHARACTERS_MAX} characters"
            )
        return filled

"""The content of the editor for a kv secret, and its merge with the changes of other people. Pure.

The browser gets no stored value unless the person asks for it: a row only names the key that it came from. Instead the
form has a fingerprint of each value that the edit began with. So a save can tell which keys somebody else has changed,
also without versions, or when the old version is gone. A fingerprint is an HMAC under a key that never leaves the
servers, so nobody can test guesses against it.

The *base* is the set of those fingerprints. `stored` is the secret's present data, with `UNKNOWN` in place of each value
that the token may not read. A row is *untouched* if its value is still that of the base.
"""

import hmac
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from conclave.formats.text import clean_value, unseen_in
from conclave.ui.pages.kv.values import (
    UNKNOWN,
    Changes,
    canonical,
    changes_between,
    editable_text,
    key_field,
    needs_json,
    parse_typed_json,
    plain_text,
)

_BOTH_CHANGED: Final = "Also changed by the other edit. Saving replaces that value with yours."
_REMOVED_BY_THEM: Final = "Removed by the other edit. Saving adds it again."
_REMOVED_BY_ME: Final = "You removed this key, but the other edit changed it. Remove it again if you still want to."


class Row(Struct):
    """One key in the editor.

    Attributes:
        origin: the stored key that it came from; None for a new row.
        text: the typed or revealed value; None keeps the stored one.
        is_json: whether the value is edited as JSON instead of as a string.
        exact: if the text has something invisible, such as a trailing space, the text's fingerprint; otherwise empty. The
            checkbox "Use it exactly as typed" sends it back, so a confirmation holds only for that text.
    """

    key: str = ""
    origin: str | None = None
    text: str | None = ""
    is_json: bool = False
    note: str = ""
    key_error: str = ""
    value_error: str = ""
    exact: str = ""

    @classmethod
    def kept(cls, origin: str, value: Any, note: str = "") -> Row:
        """Return the row that keeps a stored key and its value, without revealing the value."""
        return cls(key=origin, origin=origin, text=None, is_json=needs_json(value), note=note)

    @property
    def origin_field(self) -> str:
        return "" if self.origin is None else key_field(self.origin)

    def value(self, stored: Mapping[str, Any]) -> Any:
        """Return the value to save.

        Raises:
            ValueError: there is none.
        """
        if self.text is not None:
            return parse_typed_json(self.text) if self.is_json else self.text
        if self.origin is None or self.origin not in stored:
            raise ValueError("the stored value is gone; type a new one, or remove this row")
        value = stored[self.origin]
        if value is UNKNOWN and (self.key != self.origin or self.is_json):
            raise ValueError("your token may not read this value; type a new one to change its key or type")
        if self.is_json == needs_json(value):
            return value
        # The person has switched the row's type without typing, so the stored value is converted.
        return parse_typed_json(value) if self.is_json else plain_text(value)


class Draft:
    """The rows of an edit, and the state that it began with.

    Args:
        fingerprint_key: secret, and different for each edit.
        base: the fingerprint of each value at the beginning.
    """

    def __init__(self, fingerprint_key: bytes, base: Mapping[str, str], rows: list[Row]) -> None:
        self._fingerprint_key = fingerprint_key
        self.base = base
        self.rows = rows

    @classmethod
    def of(cls, fingerprint_key: bytes, stored: Mapping[str, Any]) -> Draft:
        """Return the draft that changes nothing."""
        draft = cls(fingerprint_key, {}, [Row.kept(key, value) for key, value in stored.items()])
        draft.base = draft._fingerprints(stored)
        return draft

    def data(self, stored: Mapping[str, Any]) -> dict[str, Any] | None:
        """Return the data to save; None if a row is invalid, which then has the error."""
        counts = Counter(row.key for row in self.rows)
        data = {}
        for row in self.rows:
            row.key_error = key_problem(row.key, counts[row.key], is_stored=row.key == row.origin)
            try:
                data[row.key] = row.value(stored)
            except ValueError as error:
                row.value_error = str(error)
        if any(row.key_error or row.value_error for row in self.rows):
            return None
        return data

    def has_unseen(self, confirmed: Collection[str], *, is_json: bool) -> bool:
        """Set an error on each typed value with something invisible, unless it is confirmed; return whether any row has one.

        Args:
            confirmed: the `Row.exact` of each text that the person has confirmed.
            is_json: whether the whole secret is edited as JSON. JSON shows the white space at the ends of a value, so that
                needs no confirmation.
        """
        for row in self.rows:
            text = "" if row.text is None or self._is_untouched(row) else row.text
            checked_text = text.strip(" \t\n") if is_json or row.is_json else text
            if unseen := unseen_in(checked_text):
                row.exact = fingerprint(self._fingerprint_key, row.key, text)
                if row.exact not in confirmed:
                    row.value_error = f'the value of "{row.key}" {unseen}; remove that, or confirm it below'
        return any(row.value_error for row in self.rows)

    def set_values(self, values: Mapping[str, Any], note: str = "") -> None:
        """Put values into the rows with their keys, or into new rows."""
        rows = {row.key: row for row in self.rows}
        for key, value in values.items():
            if key not in rows:
                rows[key] = Row(key, origin=key if key in self.base else None)
                self.rows.append(rows[key])
            elif note:
                rows[key].note = note
            rows[key].text = editable_text(value)
            rows[key].is_json = needs_json(value)

    def mask_untouched(self) -> None:
        """Take the values that have not changed out of their rows."""
        for row in filter(self._is_untouched, self.rows):
            row.text = None

    def changes_of_others(self, stored: Mapping[str, Any]) -> Changes:
        return changes_between(self.base, self._fingerprints(stored))

    def is_saved(self, stored: Mapping[str, Any]) -> bool:
        """Whether the secret is exactly this draft, as after a save whose response was lost."""
        if sorted(row.key for row in self.rows) != sorted(stored) or UNKNOWN in stored.values():
            return False
        with suppress(ValueError):
            return all(self._has_value(row, stored[row.key]) for row in self.rows)
        return False

    def _has_value(self, row: Row, value: Any) -> bool:
        """Whether a row stands for this value. A row without a text stands for the value that the edit began with."""
        if row.text is None:
            return self._is_base(row.origin, value)
        return canonical(row.value(stored={})) == canonical(value)  # A row with a text needs no stored data.

    def rebase(self, stored: Mapping[str, Any]) -> None:
        """Take over the changes of others. Where both have changed a key, the typed value stays, with a note."""
        added, changed, removed = map(set, self.changes_of_others(stored))
        rows = []
        for row in self.rows:
            is_untouched = self._is_untouched(row)
            if row.origin in removed:
                if is_untouched and row.key == row.origin:  # This edit has not changed the row, so the removal wins.
                    continue
                if row.text is not None:  # The row has its own value, and becomes a new row.
                    row.origin = None
                row.note = _REMOVED_BY_THEM
            elif row.origin in changed and is_untouched:  # Only the others have changed the value, so theirs wins.
                row.text = None
                row.is_json = needs_json(stored[row.origin])
            elif row.origin in changed:
                row.note = _BOTH_CHANGED
            if row.origin is None and row.key in added:  # Both have added the same key.
                row.origin = row.key
                row.note = _BOTH_CHANGED
            rows.append(row)
        # These keys have no row: the others have added them, or have changed them while this edit removed them.
        missing = (added | changed) - {row.origin for row in rows}
        for key in sorted(missing):
            note = _REMOVED_BY_ME if key in changed else ""
            rows.append(Row.kept(key, stored[key], note))
        self.base = self._fingerprints(stored)
        self.rows = rows

    def _is_untouched(self, row: Row) -> bool:
        try:
            return row.text is None or self._is_base(row.origin, row.value(stored={}))
        except ValueError:
            return False

    def _is_base(self, key: str | None, value: Any) -> bool:
        return key is not None and self.base.get(key) == fingerprint(self._fingerprint_key, key, value)

    def _fingerprints(self, data: Mapping[str, Any]) -> dict[str, str]:
        return {key: fingerprint(self._fingerprint_key, key, value) for key, value in data.items()}


def fingerprint(fingerprint_key: bytes, key: str, value: Any) -> str:
    return hmac.digest(fingerprint_key, canonical(key) + canonical(value), "sha256")[:12].hex()


def key_problem(key: str, count: int, *, is_stored: bool) -> str:
    """Return why a typed key is invalid; empty if it is valid. A stored key may stay as it is."""
    if not key and not is_stored:
        return "this value needs a key"
    if count > 1:
        return f'the key "{key}" occurs more than once'
    if is_stored:
        return ""
    if key != clean_value(key):
        return f'the key "{key}" begins or ends with a space or an invisible character'
    if unseen := unseen_in(key):
        return f'the key "{key}" {unseen}'
    return ""

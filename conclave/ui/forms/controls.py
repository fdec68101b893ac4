"""One field of a form: its widget, its text, and the value that the text stands for. Pure.

A form edits a *record*: an object as the API's read returns it. A `Field` describes one field of the write
(`sdk/fields/descriptions.py`), and `sdk/fields/marks.py` explains its attributes, such as `set_if` and `kept_while`.
On a submission, `Form.take` calls `fill` with the browser's input, and then `value` for what to send to the API.

A control is built anew for each request, from the record as it is then. It handles three problems:

* Somebody else may save the record while the form is open. So the form carries a *fingerprint* of the text that the person
  saw, and `fill` compares that with both the submitted text and the saved one.
* The API does not return a stored secret, so a write of the whole record may erase it. The person must then type the secret
  again, or tick a *waiver* that accepts the loss. Neither is needed if the API can keep the secret (`can_keep`).
* Pasted text may have characters that nobody sees, such as a space after a password. The person must remove them, or
  confirm the text (`is_exact`).
"""

import hashlib
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgspec

from conclave.formats.text import clean_value, unseen_in
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.ui import confidential, filters
from conclave.ui.client import decode_json
from conclave.ui.forms.wording import worded

_LONG: Final = re.compile(
    r"""
      (?: \A | _ ) (?: cert | certificate | csr | pem | pem_bundle | ldif | private_key | public_key ) \Z  # "ca_cert"
    | \A (?: policy | template ) \Z  # but not "password_policy"
    """,
    re.VERBOSE,
)
"""Names of fields that probably have line breaks, though not declared as multiline. An input of one line would drop them."""
_WITH_COMMAS: Final = frozenset(
    {
        "allowed_organizational_units",
        "allowed_organizations",
        "locality",
        "organization",
        "ou",
        "policy_identifiers",
        "province",
        "service_identities",
        "street_address",
    }
)
"""Lists that are not split at commas, because their items often have some: "Example, Inc.", "web:dc1,dc2".

None of them denies anything, so two items that are mistaken for one cannot permit more.
"""
_OF_ADDRESSES: Final = re.compile(r"(?:_uris|uri_sans|_distribution_points|issuing_certificates)\Z")
"""Lists in which a comma separates only in front of the next address: "ldap:///cn=ca,dc=example" is one item."""
_BEFORE_ADDRESS: Final = re.compile(
    r"""
    , (?= \s* (?:
        [\w+.-]+ :  # a scheme, such as "https:"
      | \*          # a wildcard
      | \Z          # the end of the line
    ))
    """,
    re.VERBOSE,
)
"""The comma that separates the items of such a list."""
_QUOTED: Final = re.compile(
    r"""
    (?: \A | , ) [ ]*+
    ( " (?: [^"\\] | \\. )* " )  # the string, with its quotes and escapes
    [ ]*+ (?= , | \Z )
    """,
    re.VERBOSE,
)
"""A JSON string that is a whole item between commas, as in `a, "b,c", d`."""
_OF_WORDS: Final = re.compile(r"policies|roles|service_account|namespaces|domains|audiences|scopes")
"""Lists whose items hardly ever have one of the `_SEPARATORS`. The API would take "a b" as one name, so it is confirmed."""
_SEPARATORS: Final = re.compile(r"""[\s;'"\[\]\uff0c\u3001]""")
_PAYLOADS: Final = frozenset({"content", "input", "plaintext"})
"""Texts in which white space at the ends counts, as in a password. It does not in JSON, PEM, SQL or a template."""
_CLEANED: Final = re.compile(r"token|wrapping_token|\w+_jwt|key|url")
"""Secrets whose receivers remove the white space around them."""


class Option(NamedTuple):
    """An object that a control offers. People see its name; the field may take its id."""

    name: str
    id: str = ""
    aliases: tuple[str, ...] = ()
    login: str = ""  # of an entity with a generated name: "alice (ldap)"
    is_chosen_by_id: bool = False  # if the name alone is ambiguous: the field could take it for another object's
    is_disabled: bool = False

    @property
    def text(self) -> str:
        """The text for it in a control. The part in angle brackets is unique; a picker hides that part of a chosen item."""
        if self.login:
            return f"{self.login} <{self.name}>"
        return f"{self.name} <{self.id}>" if self.is_chosen_by_id else self.name

    @property
    def label(self) -> str:
        shown = self.login or self.name
        login_name = self.login.rpartition(" (")[0]  # "alice" of "alice (ldap)"
        others = [each for each in self.aliases if each not in (shown, login_name)]
        parts = [shown]
        if others:
            parts.append(", ".join(others[:3]))
        if self.is_disabled:
            parts.append("Disabled")
        return " · ".join(parts)


class Widget(StrEnum):
    LINE = "line"
    PASSWORD = "password"  # noqa: S105  (the name of a control)
    TEXT = "text"
    LINES = "lines"  # a list, with line breaks or commas between its items
    BLOCKS = "blocks"  # a list, with an empty line between its items
    JSON = "json"
    CHECKBOX = "checkbox"
    SELECT = "select"


class Control:
    """One field of a form.

    Attributes:
        saved: its value in the record that the form edits; None if it has none.
        is_withheld: whether that record has a secret here, or may have one. The control is then empty.
        can_keep: whether the write can keep the stored secret without getting it again.
        text: what the control shows.
        saved_text: the text of the saved value; empty if that is withheld.
        waiver: the label of a checkbox with which the person accepts a loss; empty if there is no such risk.
        is_waived: whether the person has ticked that checkbox.
        fingerprint: of the saved text that the person has seen.
        options: what it offers beside typed text.
        search_address: where its picker searches, if there are more objects than `options`.
        rival: the text that somebody else has saved since; None without a conflict.
        unseen: a description of what cannot be seen in the typed text, and so must be confirmed; empty if there is nothing.
        is_exact: whether the person has confirmed the text as typed.
    """

    def __init__(self, field: Field, record: Mapping[str, Any] | None = None, widget: Widget | None = None) -> None:
        self.field = worded(field)
        self.name = field.name
        self.label = self.field.label
        record = record or {}
        saved = _saved_value(field, record)
        is_secret = confidential.is_secret(field, saved)
        self.saved = None if is_secret and confidential.is_placeholder(saved) else saved
        self._has_record = bool(record)
        self.can_keep = self._has_record and field.kept_while is not None
        self.is_withheld = is_secret or self._may_have_unread_secret(field, record)
        self.widget = widget or _widget_of(field, saved)
        self._show_saved(field.default if self._shows_default else saved)
        self.options = [Option(each) for each in field.choices or field.offered]
        self.waiver = self._waiver_for(field, saved)
        self.is_waived = False
        self.is_exact = False
        self.rival: str | None = None
        self.error = ""
        self.unseen = ""
        self.search_address = ""

    def _may_have_unread_secret(self, field: Field, record: Mapping[str, Any]) -> bool:
        """Whether the record may have a secret here that its read leaves out."""
        if not record or self.saved is not None:
            return False
        if not (self.can_keep or confidential.takes_secret(field)):
            return False
        # `set_if` names a value of the read that tells whether the secret is set.
        if field.set_if in record:
            return bool(record[field.set_if])
        # If `set_if` is the field's own name, a stored secret would have been read as a placeholder, such as "********".
        # Otherwise nothing tells, so there may be one.
        return field.set_if != field.name

    def _waiver_for(self, field: Field, saved: Any) -> str:
        """Return the waiver's label; "" if saving loses nothing. `saved` is the value as read, and may be a placeholder."""
        # A read omits an *unread* secret. A *redacted* value is returned without its secret parts, as a URL without its
        # password. A field that `is_kept` stays unchanged if the write omits it.
        is_unread = self.is_withheld and self.saved is None
        is_redacted = field.redaction is not None and bool(saved)
        if field.is_kept or not (is_unread or is_redacted):
            return ""
        if self.can_keep and not saved:
            return "Remove the stored value"
        return "Save without its stored secret, which cannot be read"

    def _show_saved(self, value: Any) -> None:
        self.text = self.saved_text = "" if self.is_withheld else self.text_of(value)
        self.fingerprint = _fingerprint(self.text)

    def offer(self, options: list[Option]) -> None:
        """Offer objects, and show saved ids as their names."""
        self.options = options
        texts = {each.id: each.text for each in options}
        if self.saved and not self.is_changed:
            self._show_saved([texts.get(each, each) for each in self.items_of(self.saved)])

    @property
    def is_picker(self) -> bool:
        """Whether the person can choose among existing objects, such as policies, beside typing."""
        names_objects = bool(self.options or self.field.refers_to)
        return names_objects and self.widget in (Widget.LINE, Widget.LINES) and not self.is_withheld

    @property
    def choices(self) -> dict[str, str]:
        """The values of a select, with their labels. Its current text is always one of them."""
        labels = {each.name: each.label for each in self.options if each.name}
        if self.field.kind == "boolean":
            labels = {"true": "Yes", "false": "No"}
        # The empty choice is offered while nothing is saved, or if the field lists it as a value.
        if not self.saved_text or Option("") in self.options:
            default = f"Default ({self.placeholder})" if self.placeholder else "Default"
            labels = {"": "Choose…" if self.is_required else default} | labels
        if self.text in labels:
            return labels
        return {self.text: self.text or "Default"} | labels

    @property
    def key(self) -> str:
        """Its name in the HTML form. The prefix sets it apart from the form's other inputs."""
        return f"field.{self.name}"

    @property
    def placeholder(self) -> str:
        """What an empty control means."""
        if self.is_withheld:
            return "Enter it again" if self.waiver and not self.can_keep else "Unchanged"
        return self.text_of(self._default)

    @property
    def _default(self) -> Any:
        if self.field.reset_value:
            return self.field.reset_value
        # A default of NUL only lets a handler detect an omitted field. Like 0, it is nothing to show or to send.
        return None if self.field.default in ("\0", 0) else self.field.default

    @property
    def is_required(self) -> bool:
        return self.field.is_required and not self.is_withheld and self.widget is not Widget.CHECKBOX

    @property
    def is_changed(self) -> bool:
        return _fingerprint(self.text) != self.fingerprint

    @property
    def is_emptied(self) -> bool:
        """Whether the person has removed a saved value other than its default, or a key of it. The text must be valid."""
        if not self.is_changed or not self.saved or self.is_withheld:
            return False
        if self.saved_text in ("0s", self.placeholder):  # The saved value is zero or the default, so nothing is lost.
            return False
        typed = self._parsed(clean_value(self.text))
        if isinstance(typed, dict) and isinstance(self.saved, dict):
            return bool(self.saved.keys() - typed.keys())
        return clean_value(self.text) in ("", "0", "0s")

    @property
    def _shows_default(self) -> bool:
        return self.saved is None and self.widget is Widget.CHECKBOX

    def text_of(self, value: Any) -> str:
        if value is None or value in ({}, []):
            return ""
        if isinstance(value, bool):
            return "true" if value else "false"
        if self.widget is Widget.JSON:
            return filters.pretty_json(value)
        if isinstance(value, (list, tuple)):
            if self.widget is Widget.LINES:
                return "\n".join(_line_of(self.name, str(item)) for item in value)
            separator = "\n\n" if self.widget is Widget.BLOCKS else ","
            return separator.join(str(item).strip("\n") for item in value)
        if self.field.is_seconds and isinstance(value, (int, str)):
            return filters.typed_duration(value)
        return str(value)

    def items_of(self, value: Any) -> list[str]:
        """Return the names in a value of this field, which takes one or several."""
        if self.field.is_comma_separated:
            return _items_in(self.name, value or "")
        items = value if isinstance(value, list) else [value]
        return [str(each) for each in items if each]

    def check_unused(self, noun: str, *, exists: bool | None) -> None:
        """Check the name of a new record, which a write would replace. `exists` is None if the token cannot tell.

        Raises:
            InvalidRequest: the name is in use; or it may be, and the person has not yet accepted that.
        """
        if exists:
            raise InvalidRequest(f"this name is in use; choose another, or open that {noun}")
        if exists is None and not self.is_waived:
            self.waiver = f"Overwrite the {noun} with this name, if there is one. Untouched fields may keep its values"
            raise InvalidRequest("your token cannot check whether this name is in use")

    def fill(self, submitted: Mapping[str, str]) -> None:
        """Take the submitted text. It is compared with the text that the person saw, since the record may have changed.

        For example, the person saw "1h", and the record has "2h" by now. If they leave "1h", the control takes "2h".
        If they submit "3h", that is a conflict, and `rival` becomes "2h". The fingerprint is then that of "2h", so a second
        submission saves "3h".
        """
        # A control also submits its fingerprint as `was.NAME`, and its two confirmations as `waive.NAME` and `exact.NAME`.
        # Browsers omit a checkbox that is off, so only the fingerprint tells that the form has shown it.
        is_shown_checkbox = self.widget is Widget.CHECKBOX and f"was.{self.name}" in submitted
        self.text = submitted.get(self.key, "false" if is_shown_checkbox else self.text)
        self.fingerprint = submitted.get(f"was.{self.name}", self.fingerprint)
        self.is_waived = f"waive.{self.name}" in submitted
        self.is_exact = f"exact.{self.name}" in submitted
        current = _fingerprint(self.saved_text)
        is_record_as_seen = current == self.fingerprint
        if is_record_as_seen or current == _fingerprint(self.text):  # Or both have made the same change.
            return
        if self.is_changed or not self._has_record:  # Both have changed it, or the record is gone.
            self.rival = self.saved_text
        else:
            self.text = self.saved_text
        self.fingerprint = current

    def value(self, *, is_kept: bool = False, moved_by: Sequence[str] = ()) -> Any:
        """Return the value to send; None for none.

        Args:
            is_kept: whether the write keeps the stored secret.
            moved_by: the labels of the changed fields that prevent that, because they decide who would receive the secret,
                such as an address.

        Raises:
            InvalidRequest: the text is not a value of this field, may not be what it seems, or a secret would be lost.
        """
        if self.is_changed:
            return self._typed_value()
        # Three similar names meet here. `field.is_kept`: the write may always omit this field. `can_keep`: it can keep the
        # stored secret, unless certain other fields change. `is_kept`: this very write does keep the secret.
        loses_secret = bool(self.waiver) and not (self.is_waived or is_kept)
        if loses_secret:
            self.can_keep = False  # The control now asks for the secret; see `placeholder`.
            if moved_by:
                others = " and ".join(moved_by)
                raise InvalidRequest(f"the stored secret is only kept with the same {others}; enter it again")
            raise InvalidRequest("saving replaces the stored secret, which cannot be read; enter it again")
        removes_secret = self.is_waived and self.can_keep and self.saved is None
        if removes_secret:
            return ""
        # An unchanged field is omitted if the write allows that. Otherwise the saved value is sent back, not its text, which
        # may not convert to exactly that value.
        return None if self.field.is_kept else self.saved

    def _typed_value(self) -> Any:
        self.unseen = self._unseen()
        if self.unseen and not self.is_exact:
            raise InvalidRequest(f"this text {self.unseen}; correct that, or confirm it below")
        redaction = self.field.redaction
        if redaction and redaction in self.text and redaction in str(self.saved):
            raise InvalidRequest(f"{redaction} stands for a secret that cannot be read; enter it again in that place")
        return self.text if self.widget in (Widget.PASSWORD, Widget.TEXT) else self._parsed(clean_value(self.text))

    def _unseen(self) -> str:
        """Return what is easy to overlook in the typed text, as the end of "this text …"; empty if there is nothing."""
        if self.widget is Widget.PASSWORD:
            return "" if _CLEANED.fullmatch(self.name) else unseen_in(self.text)
        if self.widget is Widget.TEXT and self.name in _PAYLOADS and not clean_value(self.text).startswith("{"):
            return unseen_in(self.text)
        if self.widget is Widget.LINES and _OF_WORDS.search(self.name):
            known = {*self.items_of(self.saved), *(each.name for each in self.options)}
            for item in self.typed_items():
                is_template = "{{" in item
                if item not in known and not is_template and _SEPARATORS.search(item):
                    return f'has "{item[:60]}" as one name, because only commas and lines separate names'
        new_lines = set(self.text.split("\n")).difference(self.saved_text.split("\n"))
        # `max` picks any finding over the "" of the lines without one.
        return max((unseen_in(clean_value(line)) for line in new_lines), default="")

    def typed_items(self) -> list[str]:
        return self.items_of(self._parsed(clean_value(self.text)))

    @property
    def differences(self) -> dict[str, list[str]]:
        """The items that saving a list would "add" to the stored one, and "remove" from it."""
        if self.widget is not Widget.LINES:
            return {}
        mine = set(self.typed_items())
        theirs = set(self.items_of(self._parsed(self.saved_text)))
        return {"add": sorted(mine - theirs), "remove": sorted(theirs - mine)}

    def _parsed(self, text: str) -> Any:
        if self.widget is Widget.LINES:
            return self._parsed_lines(text)
        if self.widget is Widget.BLOCKS:
            blocks = [clean_value(part) for part in re.split(r"\n[ \t]*\n", text)]
            return [block for block in blocks if block]
        if self.widget is Widget.JSON:
            return self._parsed_json(text)
        if self.field.kind == "boolean":
            return text == "true" if text else None
        if text:
            return text  # The API converts numbers.
        if self._default:  # The control was emptied, which resets the field.
            return self._default
        return "" if self.field.kind == "string" else 0

    def _parsed_lines(self, text: str) -> str | list[str]:
        """Parse a JSON list of strings, or else items between line breaks and commas."""
        try:
            items = msgspec.json.decode(text, type=list[str])
        except ValueError:
            items = []
            for line in re.split(r"[\r\n]", text):
                items += _items_in(self.name, clean_value(line))
        return ",".join(items) if self.field.is_comma_separated else items

    def _parsed_json(self, text: str) -> Any:
        if not text:
            return [] if self.field.kind == "array" else {}
        try:
            return decode_json(text)
        except (ValueError, RecursionError) as error:
            raise InvalidRequest(f"this is not valid JSON: {error}") from None


def _saved_value(field: Field, record: Mapping[str, Any]) -> Any:
    """Return a field's value in a record, in the form in which it is written."""
    saved = record.get(field.read_name or field.name)
    if field.added_items and isinstance(saved, list):  # A read has these items although nobody has written them.
        saved = [item for item in saved if item not in field.added_items]
    if field.written_form and isinstance(saved, dict):
        saved = field.written_form(saved)
    return saved


def _widget_of(field: Field, saved: Any) -> Widget:
    if field.kind == "boolean":
        is_unknown = saved is None and field.default is None  # A switch cannot show that.
        return Widget.SELECT if is_unknown else Widget.CHECKBOX
    if (field.choices or field.offered) and field.kind != "array":
        return Widget.SELECT
    return _typing_widget_of(field, saved if isinstance(saved, list) else [saved])


def _typing_widget_of(field: Field, items: Sequence[Any]) -> Widget:
    """Return the widget of a field that people type into. It must hold the saved items without a loss."""
    is_multiline = field.is_multiline or any(isinstance(item, str) and "\n" in item for item in items)
    takes_text_or_list = field.kind == "object" and field.is_multiline
    if takes_text_or_list and len(items) <= 1:
        return Widget.TEXT
    takes_objects = "object" in (field.kind, field.item_kind)
    if takes_objects or any(isinstance(item, dict) for item in items):
        return Widget.JSON
    if field.kind == "array" or field.is_comma_separated:
        return Widget.BLOCKS if is_multiline else Widget.LINES
    if is_multiline or (field.kind == "string" and _LONG.search(field.name)):
        return Widget.TEXT
    return Widget.PASSWORD if confidential.takes_secret(field) else Widget.LINE


def _items_in(name: str, line: str) -> list[str]:
    """Split a line of a list at its commas, as the API does. A JSON string is exactly one item."""
    separator = _BEFORE_ADDRESS if _OF_ADDRESSES.search(name) else ","
    items = []
    for place, piece in enumerate(_QUOTED.split(line)):
        is_quoted = place % 2 == 1  # `split` puts each quoted string between two unquoted pieces.
        if is_quoted:
            with suppress(ValueError):
                items.append(msgspec.json.decode(piece, type=str))
                continue
        parts = [piece] if name in _WITH_COMMAS else re.split(separator, piece)
        items += filter(None, (clean_value(part.removeprefix(",")) for part in parts))
    return items


def _line_of(name: str, item: str) -> str:
    """Return an item as a line; as a JSON string if it would not be read back as that one item."""
    if _items_in(name, item) == [item] and item.splitlines() == [item]:
        return item
    return msgspec.json.encode(item).decode()


def _fingerprint(text: str) -> str:
    """Return a short hash of a text as a browser submits it."""
    submitted = text.replace("\r\n", "\n").replace("\r", "\n").replace("\0", "\ufffd")
    return hashlib.blake2s(submitted.encode(), digest_size=8).hexdigest()

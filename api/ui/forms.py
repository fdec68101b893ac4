"""Forms from the declared fields of an operation: their controls, and the way from typed text to the API and back.

    form = Form.of(ctx.mount, "issue/web", first=("common_name", "ttl"))
    reply = await form.submit(ctx, "pki/issue/web")  # None: the form has the errors, and all that was typed

Only fields with a value are sent, so the API applies its own defaults, and policies that restrict parameters work. An edit
sends the other fields of the record back, unless the declaration says `keeps_omitted`. A stored secret is never in a control.
"""

import hashlib
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Any, Final

import msgspec

from conclave.api.protocol.envelope import STATUS
from conclave.api.ui import confidential, filters
from conclave.api.ui.client import Reply, decode_json
from conclave.api.ui.context import PageContext
from conclave.api.ui.mounts import Mount
from conclave.formats.durations import format_short
from conclave.formats.text import clean_value
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, RequestError, TooLarge, kind_of
from conclave.sdk.fields.descriptions import Field, fields_of

SHOWN_AT_FIRST: Final = 6
"""The fields that are not folded away, unless the declaration or a page chooses them."""

_LONG: Final = re.compile(
    r"(?:\A|_)(?:cert|certificate|csr|pem|pem_bundle|ldif|(?:private|public)_key)\Z|\A(?:policy|template)\Z"
)
"""Unmarked fields that probably have line breaks, which an input of one line would drop."""
_WITH_COMMAS: Final = re.compile(
    r"organization|ou|locality|province|street_address|allowed_organization(?:s|al_units)|policy_identifiers"
    r"|service_identities"
)
"""Lists whose items often have commas: "Example, Inc.", "web:dc1,dc2". None of them denies anything."""
_OF_ADDRESSES: Final = re.compile(r"(?:_uris|uri_sans|_distribution_points|issuing_certificates)\Z")
"""Lists in which a comma separates only in front of the next address: "ldap:///cn=ca,dc=example" is one item."""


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
        text: what the control shows.
        waiver: the label of a checkbox with which the person accepts a loss; empty if there is no such risk.
    """

    def __init__(self, field: Field, record: Mapping[str, Any] | None = None, widget: Widget | None = None) -> None:
        self.field = field
        self.name = field.name
        self.label = filters.label(field.name)
        saved = (record or {}).get(field.read_name or field.name)
        if field.added_items and isinstance(saved, list):
            saved = [item for item in saved if item not in field.added_items]
        if field.written_form and isinstance(saved, dict):
            saved = field.written_form(saved)
        is_secret = confidential.is_secret(field, saved)
        self.saved = None if is_secret and confidential.is_placeholder(saved) else saved
        is_unread = bool(record) and self.saved is None and confidential.takes_secret(field)
        self.is_withheld = is_secret or (is_unread and bool((record or {}).get(field.set_if, True)))
        self.widget = widget or _widget_of(field, saved)
        self.text = "" if self.is_withheld else self._text_of(field.default if self._shows_default else saved)
        self.choices = field.choices or (("true", "false") if field.kind == "boolean" else ())
        if self.choices and saved is not None and self.text not in self.choices:
            self.choices = (self.text, *self.choices)
        self.fingerprint = _fingerprint(self.text)
        is_incomplete = (self.is_withheld and self.saved is None) or (field.redaction is not None and bool(saved))
        self.waiver = (
            "Save without its stored secret, which cannot be read" if is_incomplete and not field.is_kept else ""
        )
        self.is_waived = False
        self.error = ""

    @property
    def key(self) -> str:
        """Its name in the HTML form, which has fields of its own."""
        return f"field.{self.name}"

    @property
    def placeholder(self) -> str:
        """What an empty control means."""
        if self.is_withheld:
            return "Enter it again" if self.waiver else "Unchanged"
        return self._text_of(self.field.default) if self.field.default not in (None, "\0", 0) else ""

    @property
    def is_required(self) -> bool:
        return self.field.is_required and not self.is_withheld and self.widget is not Widget.CHECKBOX

    @property
    def is_changed(self) -> bool:
        return _fingerprint(self.text) != self.fingerprint

    @property
    def _shows_default(self) -> bool:
        return self.saved is None and self.widget is Widget.CHECKBOX

    def _text_of(self, value: Any) -> str:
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
        return format_short(value) if self.field.is_seconds and isinstance(value, int) else str(value)

    def check_unused(self, noun: str, *, exists: bool | None) -> None:
        """Check the name of a new record, which a write would replace. `exists` is None if the token cannot tell.

        Raises:
            InvalidRequest: the name is in use; or it may be, and the person has not yet accepted that.
        """
        if exists:
            raise InvalidRequest(f"this name is in use; choose another, or open that {noun}")
        if exists is None and not self.is_waived:
            self.waiver = f"Overwrite the {noun} with this name, if there is one"
            raise InvalidRequest("your token cannot check whether this name is in use")

    def fill(self, submitted: Mapping[str, str]) -> None:
        """Take the submitted text. It is compared with the text that the person saw, since the record may have changed."""
        self.text = submitted.get(self.key, "false" if self.widget is Widget.CHECKBOX else self.text)
        self.fingerprint = submitted.get(f"was.{self.name}", self.fingerprint)
        self.is_waived = f"waive.{self.name}" in submitted

    def value(self) -> Any:
        """Return the value to send; None for none.

        Raises:
            InvalidRequest: the text is not a value of this field, or a secret would be lost.
        """
        if not self.is_changed:
            if self.waiver and not self.is_waived:
                raise InvalidRequest("saving replaces the stored secret, which cannot be read; enter it again")
            return None if self.field.is_kept else self.saved  # its text may not be exact
        redaction = self.field.redaction
        if redaction and redaction in self.text and redaction in str(self.saved):
            raise InvalidRequest(f"{redaction} stands for a secret that cannot be read; enter it again in that place")
        return self.text if self.widget in (Widget.PASSWORD, Widget.TEXT) else self._parsed(clean_value(self.text))

    def _parsed(self, text: str) -> Any:
        if self.widget is Widget.LINES:
            return [item for line in text.splitlines() for item in _items_in(self.name, clean_value(line))]
        if self.widget is Widget.BLOCKS:
            return [item for part in re.split(r"\n[ \t]*\n", text) if (item := clean_value(part))]
        if self.widget is Widget.JSON:
            try:
                return decode_json(text) if text else [] if self.field.kind == "array" else {}
            except (ValueError, RecursionError) as error:
                raise InvalidRequest(f"this is not valid JSON: {error}") from None
        if self.field.kind == "boolean":
            return text == "true" if text else None
        return text or ("" if self.field.kind == "string" else 0)  # the API converts numbers and durations


class Form:
    """The controls of an operation: `common` ones, and `more` that are folded away.

    Args:
        fields: in the order of their declaration.
        first: the names of the common fields, in order; by default the required ones and `common_names`.
        saved: the record to edit, as the API shows it.
        widgets: controls other than those that a field's type and name suggest.
    """

    def __init__(
        self,
        fields: Iterable[Field],
        *,
        first: Sequence[str] = (),
        saved: Mapping[str, Any] | None = None,
        widgets: Mapping[str, Widget] | None = None,
    ) -> None:
        offered = [field for field in fields if not field.is_ignored and (field.name in first or not field.is_hidden)]
        record = flattened(saved or {}, offered)
        self.controls = {field.name: Control(field, record, (widgets or {}).get(field.name)) for field in offered}
        required = [name for name, control in self.controls.items() if control.field.is_required]
        at_risk = [name for name, control in self.controls.items() if control.waiver]
        names = dict.fromkeys((*(first or (*required, *common_names(offered))), *required, *at_risk))
        self.common = [self.controls[name] for name in names if name in self.controls]
        self.more = [control for name, control in self.controls.items() if name not in names]
        self.error = ""  # one that belongs to no field
        self.status = 200

    @classmethod
    def of(
        cls,
        mount: Mount,
        path: str,
        operation: Operation = Operation.UPDATE,
        *,
        extra: Sequence[Field] = (),
        without: Collection[str] = (),
        **options: Any,
    ) -> "Form":
        """Return the form of a path below a mount, with `extra` fields (a name for the path) and without some others."""
        match = mount.engine.match(path, operation) if mount.engine else None
        declared = fields_of(match.declaration.fields) if match and match.declaration.fields else ()
        taken = {*without, *(field.name for field in extra)}
        return cls([*extra, *(field for field in declared if field.name not in taken)], **options)

    def take(self, ctx: PageContext) -> dict[str, Any] | None:
        """Fill the controls from the submitted form, and return the request's fields; None if one is invalid."""
        values = {}
        for name, control in self.controls.items():
            control.fill(ctx.form)
            try:
                value = control.value()
            except InvalidRequest as error:
                self.reject(error, name)
                continue
            if value is not None:
                values[name] = value
            elif control.field.is_required and control.widget is Widget.CHECKBOX:
                values[name] = control.text == "true"
            if control.is_required and not control.text.strip():
                self.reject(InvalidRequest("this field is required"), name)
        return values if self.status == 200 else None

    async def submit(self, ctx: PageContext, path: str, method: str = "POST") -> Reply | None:
        """Send the submitted form to an API path; None if its content is rejected."""
        values = self.take(ctx)
        return None if values is None else await self.send(ctx, path, values, method)

    async def send(self, ctx: PageContext, path: str, values: Mapping[str, Any], method: str = "POST") -> Reply | None:
        """Send the result of `take`, which a page may have changed."""
        try:
            if method in ("GET", "DELETE"):
                return await ctx.api.call(method, path, query={name: _in_query(each) for name, each in values.items()})
            return await ctx.api.call(method, path, values)
        except (InvalidRequest, TooLarge) as error:
            self.reject(error)
            return None

    def reject(self, error: RequestError, name: str = "") -> None:
        """Show an error beside a field: this one, or else the first that the message names."""
        text = filters.message(error)
        self.status = STATUS[kind_of(error)]
        named = (word for word in re.findall(r"(?<=[\"'`])\w+(?=[\"'`])|\b\w+_\w+\b|\A\w+", text))
        control = self.controls.get(name or next(filter(self.controls.__contains__, named), ""))
        if control is None:
            self.error = text
        else:
            control.error = text.removeprefix(f'error converting input for field "{control.name}": ')


def common_names(fields: Sequence[Field]) -> list[str]:
    """Return the names of the fields that are marked as common, in their order; without marks, the first ones."""
    marked = sorted((field for field in fields if field.common_place), key=lambda field: field.common_place)
    return [field.name for field in marked or fields[:SHOWN_AT_FIRST]]


def flattened(record: Mapping[str, Any], fields: Iterable[Field]) -> dict[str, Any]:
    """Return a record without the objects that only group fields of its write, such as `connection_details`."""
    names = {field.read_name or field.name for field in fields}
    result = dict(record)
    for name, value in record.items():
        if name not in names and isinstance(value, dict) and names.intersection(value) - record.keys():
            del result[name]
            result = value | result
    return result


def _widget_of(field: Field, saved: Any) -> Widget:
    if field.kind == "boolean":  # an optional one has a default that only its engine knows
        return Widget.SELECT if saved is None and field.default is None else Widget.CHECKBOX
    if field.choices:
        return Widget.SELECT
    items = saved if isinstance(saved, list) else [saved]
    is_multiline = field.is_multiline or any(isinstance(item, str) and "\n" in item for item in items)
    if field.kind == "object" and field.is_multiline and len(items) <= 1:  # one text, or a list of them
        return Widget.TEXT
    if "object" in (field.kind, field.item_kind) or any(isinstance(item, dict) for item in items):
        return Widget.JSON
    if field.kind == "array":
        return Widget.BLOCKS if is_multiline else Widget.LINES
    if is_multiline or (field.kind == "string" and _LONG.search(field.name)):
        return Widget.TEXT
    return Widget.PASSWORD if confidential.takes_secret(field) else Widget.LINE


def _items_in(name: str, line: str) -> list[str]:
    """Split a line of a list at its commas, as the API does. A line of JSON strings has exactly those items."""
    if line.startswith('"'):
        with suppress(ValueError):
            return msgspec.json.decode(f"[{line}]", type=list[str])
    separator = r",(?=\s*(?:[\w+.-]+:|\*|\Z))" if _OF_ADDRESSES.search(name) else ","
    parts = [line] if _WITH_COMMAS.fullmatch(name) else re.split(separator, line)
    return [item for part in parts if (item := clean_value(part))]


def _line_of(name: str, item: str) -> str:
    return item if _items_in(name, item) == [item] else msgspec.json.encode(item).decode()


def _fingerprint(text: str) -> str:
    """Return a short hash of a text as a browser submits it."""
    submitted = text.replace("\r\n", "\n").replace("\r", "\n").replace("\0", "\ufffd")
    return hashlib.blake2s(submitted.encode(), digest_size=8).hexdigest()


def _in_query(value: Any) -> str:
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)

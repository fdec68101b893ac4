"""Forms from the declared fields of an operation: their controls, and the way from typed text to the API and back.

    form = Form.of(ctx.mount, "issue/web", first=("common_name", "ttl"))
    reply = await form.submit(ctx, "pki/issue/web")  # None: the form has the errors, and all that was typed

Only fields with a value are sent, so the API applies its own defaults, and policies that restrict parameters work.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

from conclave.api.protocol.envelope import STATUS
from conclave.api.ui import filters
from conclave.api.ui.client import Reply, decode_json
from conclave.api.ui.context import PageContext
from conclave.api.ui.mounts import Mount
from conclave.formats.durations import format_short
from conclave.formats.text import clean_value
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, RequestError, TooLarge, kind_of
from conclave.sdk.fields.descriptions import Field, fields_of

SHOWN_AT_FIRST: Final = 6
"""The fields that are not folded away, unless a page chooses them."""

_CONFIDENTIAL: Final = re.compile(r"(?:\A|_)(?:password|bindpass|secret|secret_id|token|jwt|pin)\Z")
_LONG: Final = re.compile(
    r"(?:\A|_)(?:cert|certificate|csr|pem|pem_bundle|policy|template|ldif|(?:private|public)_key)\Z"
)


class Widget(StrEnum):
    LINE = "line"
    PASSWORD = "password"  # noqa: S105  (the name of a control)
    TEXT = "text"
    LINES = "lines"  # a list, one item on each line
    JSON = "json"
    CHECKBOX = "checkbox"
    SELECT = "select"


class Control:
    """One field of a form.

    Attributes:
        saved: its value in the record that the form edits; None if it has none.
        text: what the control shows.
    """

    def __init__(self, field: Field, saved: Any = None, widget: Widget | None = None) -> None:
        self.field = field
        self.name = field.name
        self.label = filters.label(field.name)
        self.saved = saved
        self.widget = widget or _widget_of(field, saved)
        self.choices = field.choices or (("true", "false") if field.kind == "boolean" else ())
        self.text = self._text_of(field.default if saved is None and self.widget is Widget.CHECKBOX else saved)
        self._first_text = self.text
        self.error = ""

    @property
    def key(self) -> str:
        """Its name in the HTML form, which has fields of its own."""
        return f"field.{self.name}"

    @property
    def placeholder(self) -> str:
        """The declared default."""
        return self._text_of(self.field.default) if self.field.default not in (None, "\0", 0) else ""

    def _text_of(self, value: Any) -> str:
        if value is None or value in ({}, []):
            return ""
        if isinstance(value, bool):
            return "true" if value else "false"
        if self.widget is Widget.JSON:
            return filters.pretty_json(value)
        if isinstance(value, (list, tuple)):
            return ("\n" if self.widget is Widget.LINES else ",").join(map(str, value))
        return format_short(value) if self.field.is_seconds and isinstance(value, int) else str(value)

    def value(self) -> Any:
        """Return the value to send; None for none.

        Raises:
            ValueError: the text is not a value of this field.
        """
        if self.text == self._first_text:
            return self.saved  # unchanged, even if its text is not exact
        if self.widget in (Widget.PASSWORD, Widget.TEXT):
            return self.text
        text = clean_value(self.text)
        if self.widget is Widget.LINES:
            return [item for line in text.splitlines() if (item := clean_value(line))]
        if self.widget is Widget.JSON:
            return decode_json(text) if text else [] if self.field.kind == "array" else {}
        if self.field.kind == "boolean":
            return text == "true" if text else None
        return text or ("" if self.field.kind == "string" else 0)  # the API converts numbers and durations


class Form:
    """The controls of an operation: `common` ones, and `more` that are folded away.

    Args:
        fields: in the order of their declaration.
        first: the names of the common fields, in order; by default the required and the first ones.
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
        self.controls = {
            field.name: Control(field, (saved or {}).get(field.name), (widgets or {}).get(field.name))
            for field in fields
            if not field.is_ignored
        }
        required = [name for name, control in self.controls.items() if control.field.is_required]
        names = dict.fromkeys((*first, *required) if first else (*required, *list(self.controls)[:SHOWN_AT_FIRST]))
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
            control.text = ctx.form.get(control.key, "false" if control.widget is Widget.CHECKBOX else control.text)
            try:
                value = control.value()
            except (ValueError, RecursionError) as error:
                self.reject(InvalidRequest(f"this is not valid JSON: {error}"), name)
                continue
            if value is not None:
                values[name] = value
            if control.field.is_required and value in (None, ""):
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


def _widget_of(field: Field, saved: Any) -> Widget:
    if field.kind == "boolean":  # an optional one has a default that only its engine knows
        return Widget.SELECT if saved is None and field.default is None else Widget.CHECKBOX
    if field.choices:
        return Widget.SELECT
    if "object" in (field.kind, field.item_kind) or isinstance(saved, dict):
        return Widget.JSON
    if field.kind == "array":
        return Widget.LINES
    if field.kind == "string" and _CONFIDENTIAL.search(field.name):
        return Widget.PASSWORD
    is_long = field.kind == "string" and _LONG.search(field.name) and field.name != "password_policy"
    return Widget.TEXT if is_long or "\n" in str(saved) else Widget.LINE


def _in_query(value: Any) -> str:
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)

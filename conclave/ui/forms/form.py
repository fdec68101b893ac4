"""Forms from the declared fields of an operation: their controls, and the way from typed text to the API and back.

    form = Form.of(ctx.mount, "issue/web", first=("common_name", "ttl"))
    await form.load(ctx)  # the options of its pickers
    reply = await form.submit(ctx, "pki/issue/web")  # None: the form has the errors, and all that was typed

Only fields with a value are sent, so the API applies its own defaults, and policies that restrict parameters work. An edit
sends the other fields of the record back, unless the declaration says `keeps_omitted`. A stored secret is never in a control.
A field that both the person and somebody else have changed is a conflict: nothing is sent until the person has seen that.

A *control* is one field of the form (`controls.py`), and a *picker* is a control that offers existing objects, such as
policies. The API does not return stored secrets, so an edit could erase one. Its control then has a *waiver*: a checkbox with
which the person accepts the loss. Some writes can keep the secret instead, as long as the fields that decide who receives it,
such as an address, are unchanged.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from conclave.api.protocol.envelope import STATUS
from conclave.formats.text import clean_value
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, RequestError, TooLarge, kind_of
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.fields.stored_fields import KEEP_STORED
from conclave.ui import filters
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import references, wording
from conclave.ui.forms.controls import Control, Widget
from conclave.ui.mounts import Mount

SHOWN_AT_FIRST: Final = 6
"""The fields that are not folded away, unless the declaration or a page chooses them."""

CANCELLED: Final = "cancelled"
"""The name of the button that leads back to a form from the page on which the person reviews its input."""

_FIELD_MENTION: Final = re.compile(r"(?<=[\"'`])\w+(?=[\"'`])|\b\w+_\w+\b|\A\w+")
"""The words of a message that may name a field: a quoted one, one with an underscore, and the first."""


class Form:
    """The controls of an operation: `common` ones, and `more` that are folded away.

    Args:
        fields: in the order of their declaration.
        first: the names of the common fields, in order; by default the required ones and `common_names`.
        saved: the record to edit, as the API shows it.
        proposed: values that it shows at first, and sends like typed ones.
        widgets: controls other than those that a field's type and name suggest.
        is_blind: whether the write may change a record that the form does not show. Then no default applies.
    """

    def __init__(
        self,
        fields: Iterable[Field],
        *,
        first: Sequence[str] = (),
        saved: Mapping[str, Any] | None = None,
        proposed: Mapping[str, Any] | None = None,
        widgets: Mapping[str, Widget] | None = None,
        is_blind: bool = False,
    ) -> None:
        # With its known default, an optional boolean is a checkbox. Without a default or a saved value, it is a select,
        # which can stay unset.
        if not is_blind:
            fields = map(wording.with_default, fields)
        fields = list(fields)
        widgets = widgets or {}
        proposed = proposed or {}
        # Whether the write has the field `keep_stored`, in which it must be told the names of the secrets to keep.
        self._takes_kept_names = any(field.name == KEEP_STORED for field in fields)
        offered = [field for field in fields if _is_offered(field, first)]
        record = flattened(saved or {}, offered)
        self.controls = {field.name: Control(field, record, widgets.get(field.name)) for field in offered}
        for name, value in proposed.items():
            if name in self.controls:
                self.controls[name].text = self.controls[name].text_of(value)
        unfolded = self._unfolded_names(first, offered)
        self.common = [self.controls[name] for name in unfolded if name in self.controls]
        self.more = [control for name, control in self.controls.items() if name not in unfolded]
        self.error = ""  # one that belongs to no field
        self.warnings: list[str] = []
        self.status = 200  # of the page; it changes with the first error
        self._may_overwrite = False  # set by `is_unused` if a record with the new name may exist

    def _unfolded_names(self, first: Sequence[str], offered: Sequence[Field]) -> list[str]:
        """Return the names of the common controls, in order. One that must be filled in is never folded away."""
        required = [name for name, control in self.controls.items() if control.field.is_required]
        losing_secret = [name for name, control in self.controls.items() if control.waiver and not control.can_keep]
        chosen = first or [*required, *common_names(offered)]
        return list(dict.fromkeys([*chosen, *required, *losing_secret]))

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
    ) -> Form:
        """Return the form of a path below a mount, with `extra` fields (a name for the path) and without some others."""
        match = mount.engine.match(path, operation) if mount.engine else None
        declared = fields_of(match.declaration.fields) if match and match.declaration.fields else ()
        taken = {*without, *(field.name for field in extra)}
        return cls([*extra, *(field for field in declared if field.name not in taken)], **options)

    @property
    def groups(self) -> dict[str, list[Control]]:
        """The folded controls, by the titles of their groups."""
        groups: dict[str, list[Control]] = {}
        for control in sorted(self.more, key=lambda each: not each.field.group):  # Those without a group come last.
            groups.setdefault(control.field.group or "More options", []).append(control)
        return groups

    async def load(self, ctx: PageContext, path: str = "") -> None:
        """Fetch the options of the pickers, before `take`. `path` is that of the write, if it is in another mount."""
        await references.offer(ctx, path or ctx.path, self.controls.values())

    def take(self, ctx: PageContext) -> dict[str, Any] | None:
        """Fill the controls from the submitted form, and return the request's fields.

        Returns None if one is invalid, or after Cancel on the review of this form.
        """
        for control in self.controls.values():
            control.fill(ctx.form)
        if CANCELLED in ctx.form:
            return None
        # `fill` sets `rival` to the text that somebody else has saved, if the person has changed that field too.
        has_conflict = any(control.rival is not None for control in self.controls.values())
        if has_conflict:
            self.error = "somebody else has changed this while you were editing. Your input is kept, and is not saved"
            self.status = 409
            return None
        kept = [name for name, control in self.controls.items() if self._keeps(control)]
        values: dict[str, Any] = {KEEP_STORED: kept} if kept and self._takes_kept_names else {}
        for name, control in self.controls.items():
            try:
                value = control.value(is_kept=name in kept, moved_by=self._moved_by(control))
            except InvalidRequest as error:
                self.reject(error, name)
                continue
            # None means that the field is not sent. But a required checkbox is always sent, even if it is unchanged.
            if value is not None:
                values[name] = value
            elif control.field.is_required and control.widget is Widget.CHECKBOX:
                values[name] = control.text == "true"
            if control.is_required and not control.text.strip():
                self.reject(InvalidRequest("this field is required"), name)
        return values if self.status == 200 else None

    def _keeps(self, control: Control) -> bool:
        """Whether the write is to keep a stored secret that the form cannot send back."""
        # The secret is kept if all of these hold:
        # * The API can keep it (`can_keep`), and the write would otherwise lose it: the control has a `waiver`.
        # * The person has neither ticked the waiver nor typed a new secret. A field with a `redaction` has a placeholder for
        #   the secret in its text, so changing that text does not count.
        # * No field that decides who receives the secret has changed.
        is_replaced = control.is_waived or (control.is_changed and control.field.redaction is None)
        return control.can_keep and bool(control.waiver) and not (is_replaced or self._moved_by(control))

    def _moved_by(self, control: Control) -> list[str]:
        """Return the labels of the changed or removed fields that decide who receives a control's secret.

        For example, a stored password is not kept if the address of its server changes.
        """
        deciding_names = control.field.kept_while or ()
        deciding = [self.controls[name] for name in deciding_names if name in self.controls]
        return [each.label for each in deciding if each.is_changed or each.is_waived]

    async def resolve(self, ctx: PageContext, values: dict[str, Any], path: str = "") -> bool:
        """Replace names in `values` where the API takes ids, and note `warnings`; False if a name is rejected."""
        self.warnings = []
        for name, control in self.controls.items():
            if control.field.refers_to and values.get(name):
                try:
                    # A reference has an `id_key` if the API takes ids. Otherwise it takes names, and unknown ones only warn.
                    if control.field.refers_to.id_key:
                        values[name] = await references.ids_of(ctx, path or ctx.path, control, values[name])
                    else:
                        self.warnings += await references.warnings_about(ctx, path or ctx.path, control, values[name])
                except InvalidRequest as error:
                    self.reject(error, name)
                    return False
        return True

    async def submit(self, ctx: PageContext, path: str, method: str = "POST") -> Reply | None:
        """Send the submitted form to an API path; None if its content is rejected."""
        values = self.take(ctx)
        return None if values is None else await self.send(ctx, path, values, method)

    async def send(self, ctx: PageContext, path: str, values: Mapping[str, Any], method: str = "POST") -> Reply | None:
        """Send the result of `take`, which a page may have changed."""
        values = dict(values)
        if self._may_overwrite:  # An omitted switch could keep a stored value other than the one shown.
            switches = (each for each in self.controls.values() if each.widget is Widget.CHECKBOX)
            values = {each.name: each.text == "true" for each in switches} | values
        if not await self.resolve(ctx, values, path):
            return None
        try:
            if method in ("GET", "DELETE"):
                return await ctx.api.call(method, path, query={name: _in_query(each) for name, each in values.items()})
            reply = await ctx.api.call(method, path, values)
        except (InvalidRequest, TooLarge) as error:
            self.reject(error)
            return None
        reply.warnings = [*self.warnings, *reply.warnings]
        return reply

    def is_unused(self, name: str, noun: str, *, exists: bool | None) -> bool:
        """Check that the name in a control would replace no record. If it would, show the error there, and return False.

        `exists` is None if the token cannot tell. The person must then accept the risk, and `send` sends every checkbox.
        """
        try:
            self.controls[name].check_unused(noun, exists=exists)
        except InvalidRequest as error:
            self.reject(error, name)
            return False
        self._may_overwrite = exists is None
        return True

    def reject(self, error: RequestError, name: str = "") -> None:
        """Show an error beside a field: this one, or else the first that the message names."""
        text = filters.message(error)
        self.status = STATUS[kind_of(error)]
        control = self.controls.get(name or self._first_field_in(text))
        if control is None:
            self.error = text
        else:
            control.error = text.removeprefix(f'error converting input for field "{control.name}": ')

    def _first_field_in(self, message: str) -> str:
        """Return the name of the first control that a message mentions; "" if it mentions none."""
        words: list[str] = _FIELD_MENTION.findall(message)
        return next((word for word in words if word in self.controls), "")


def _is_offered(field: Field, first: Sequence[str]) -> bool:
    """Tell whether a field gets a control. A hidden one does only if the page names it."""
    if field.is_ignored:
        return False
    return field.name in first or not field.is_hidden


def check_confirmed(ctx: PageContext, name: str) -> None:
    """Check the name that a person has typed into the dialog of `ui.confirm`.

    Raises:
        InvalidRequest: it is another one.
    """
    if clean_value(ctx.form.get("confirmation", "")).strip("/") != clean_value(name).strip("/"):
        raise InvalidRequest(f'nothing was changed; type "{name}" to confirm')


def common_names(fields: Sequence[Field]) -> list[str]:
    """Return the names of the fields that are marked as common, in their order; without marks, the first ones."""
    marked = [field for field in fields if field.common_place]
    if not marked:
        return [field.name for field in fields[:SHOWN_AT_FIRST]]
    marked.sort(key=lambda field: field.common_place)
    return [field.name for field in marked]


def flattened(record: Mapping[str, Any], fields: Iterable[Field]) -> dict[str, Any]:
    """Return a record in which the fields of its write are all at the top level.

    A read may group them in an object: `{"connection_details": {"username": "a"}}` becomes `{"username": "a"}`.
    """
    names = {field.read_name or field.name for field in fields}
    result = dict(record)
    for name, value in record.items():
        if name in names or not isinstance(value, dict):
            continue
        only_nested = names.intersection(value) - record.keys()
        if only_nested:
            del result[name]
            result = value | result
    return result


def _in_query(value: Any) -> str:
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)

"""The declared fields of an operation in plain terms, for OpenAPI, path help and the forms of the web interface. Pure.

An operation declares its fields as a Struct. Their annotations may have *marks*, such as `MULTILINE` or `confidential()`
(`marks.py`). `fields_of` turns the type and the marks of each field into a flat `Field`.
"""

from collections.abc import Callable, Iterator
from functools import cache
from inspect import get_annotations
from typing import Any, Final

import msgspec
from msgspec import Meta, Struct, inspect, structs

from conclave.formats.annotations import all_metadata_of, unaliased
from conclave.formats.duration_fields import SECONDS_KIND
from conclave.sdk.fields.marks import COMMON_NAMES, FORM, IGNORED, KEEPS_OMITTED, Reference

_KINDS: Final[dict[type[inspect.Type], str]] = {
    inspect.StrType: "string",
    inspect.LiteralType: "string",
    inspect.IntType: "integer",
    inspect.FloatType: "number",
    inspect.BoolType: "boolean",
    inspect.ListType: "array",
}


class Field(Struct, frozen=True):
    """One field of an operation.

    Attributes:
        kind: its type in JSON Schema: "string", "integer", "boolean", "number", "array", "object".
        item_kind: the type of an array's items.
        is_seconds: whether it is a duration that the handler gets in seconds, as with the type `Seconds`.
        is_ignored: whether it has the mark `ignored`.
        choices: all valid values; empty if the declaration does not list them.
        is_data: whether it takes clients' own JSON, which the engine stores without reading it.
        common_place: its place among the fields that most people set (`@common`), from 1; 0 if it is not one.
        is_kept: whether a write without it leaves it unchanged.
        is_text_map: whether it takes an object whose values are all strings.
        declared_by: the full name of the Struct, or of the base class, that declares it.
        label: what forms call it; only the web interface sets this.
        is_duration_text: whether it takes a duration such as "1h", although `is_seconds` is False.
        sent_kinds: `kind` and `item_kind` as clients send the field, if they differ from the declared type. The kind may also
            be "duration".
    """

    name: str
    kind: str = "string"
    item_kind: str = ""
    description: str = ""
    is_required: bool = False
    is_seconds: bool = False
    is_ignored: bool = False
    default: Any = None
    choices: tuple[str, ...] = ()
    is_data: bool = False
    common_place: int = 0
    is_kept: bool = False
    # Marks set the attributes from here to `group`. Each comment names its mark in `marks.py`.
    # `confidential`, `NOT_SECRET`: whether its value is a secret; None if the declaration does not say.
    is_confidential: bool | None = None
    # `confidential`: the field of a read's response that is empty or false while this secret is not set.
    set_if: str = ""
    # `redacted_in_reads`: the placeholder for its secret parts in reads; "" if reads omit them; None without the mark.
    redaction: str | None = None
    # `read_as`: its name in reads, if that differs.
    read_name: str = ""
    # `read_with`: the items that reads add to the list, and that a form does not write.
    added_items: tuple[str, ...] = ()
    # `read_as_map`: converts the map that reads return into the value of a write.
    written_form: Callable[[Any], Any] | None = None
    # `MULTILINE`: text with line breaks.
    is_multiline: bool = False
    # `HIDDEN`, `older_name_of`: forms leave it out.
    is_hidden: bool = False
    # `REQUESTED`: a boolean option of a read that pages set, to get the complete response.
    is_requested: bool = False
    # `COMMA_SEPARATED`: a string that is a list of names.
    is_comma_separated: bool = False
    # `refers_to`, `POLICY_NAMES` and others: the objects that it names, which forms offer.
    refers_to: Reference | None = None
    # `one_of`: the values that forms offer. Unlike with `choices`, the handler checks the value.
    offered: tuple[str, ...] = ()
    # `reset_by`: what a form sends for an emptied input, because an empty value would change nothing.
    reset_value: str | int | None = None
    # `kept_while`: a form keeps the stored secret only while these fields are unchanged; None without the mark.
    kept_while: tuple[str, ...] | None = None
    # `group`: the title under which forms fold it away.
    group: str = ""
    is_text_map: bool = False
    declared_by: str = ""
    label: str = ""
    is_duration_text: bool = False
    sent_kinds: tuple[str, str] | None = None


@cache
def fields_of(described: type[Struct]) -> tuple[Field, ...]:
    """Return the fields of a declared Struct, in the order of the source."""
    places = {name: place for place, name in enumerate(getattr(described, COMMON_NAMES, ()), 1)}
    fields = []
    group = ""
    is_kept = KEEPS_OMITTED in vars(described)  # With `vars`, a subclass does not inherit this mark.
    for declared in structs.fields(described):
        field = _describe(described, declared)
        group = field.group or group  # A group lasts until a later field names another one.
        fields.append(structs.replace(field, common_place=places.get(field.name, 0), is_kept=is_kept, group=group))
    return tuple(fields)


def as_sent(field: Field) -> Field:
    """Return a field with the type that clients send, which the mark `sent_as` gives."""
    kind, item_kind = field.sent_kinds or (field.kind, field.item_kind)
    if kind == "duration":
        return structs.replace(field, is_duration_text=True)
    return structs.replace(field, kind=kind, item_kind=item_kind)


def _describe(described: type[Struct], field: structs.FieldInfo) -> Field:
    owner = next(each for each in described.__mro__ if field.name in get_annotations(each))
    annotation = unaliased(field.type)
    metadata = list(_metadata(annotation))
    marks = {name: value for each in metadata for name, value in (each.extra or {}).items()}
    info = _bare(inspect.type_info(annotation))
    # A mark such as "form.is_hidden" sets the attribute of that name.
    form_attributes = {name.removeprefix(FORM): value for name, value in marks.items() if name.startswith(FORM)}
    return Field(
        name=field.encode_name,
        kind=_kind_of(info),
        item_kind=_item_kind_of(info),
        description=next((each.description for each in metadata if each.description), ""),
        is_required=field.required,
        is_seconds=marks.get("kind") == SECONDS_KIND,
        is_ignored=IGNORED in marks,
        default=None if field.default is msgspec.NODEFAULT else field.default,
        choices=_choices_of(info),
        is_data=isinstance(info, inspect.RawType),
        is_text_map=_is_text_map(info),
        declared_by=f"{owner.__module__}.{owner.__name__}",
        **form_attributes,
    )


def _kind_of(info: inspect.Type) -> str:
    return _KINDS.get(type(info), "object")


def _item_kind_of(info: inspect.Type) -> str:
    if isinstance(info, inspect.ListType):
        return _kind_of(_bare(info.item_type))
    return ""


def _choices_of(info: inspect.Type) -> tuple[str, ...]:
    if isinstance(info, inspect.LiteralType):
        return tuple(map(str, info.values))
    return ()


def _is_text_map(info: inspect.Type) -> bool:
    return isinstance(info, inspect.DictType) and isinstance(_bare(info.value_type), inspect.StrType)


def _metadata(annotation: Any) -> Iterator[Meta]:
    return (each for each in all_metadata_of(annotation) if isinstance(each, Meta))


def _bare(info: inspect.Type) -> inspect.Type:
    """Return a type without its metadata; of a union, the first member besides None."""
    if isinstance(info, inspect.Metadata):
        return _bare(info.type)
    if isinstance(info, inspect.UnionType):
        return _bare(next(each for each in info.types if not isinstance(each, inspect.NoneType)))
    return info

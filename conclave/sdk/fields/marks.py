"""Marks in the declaration of a request's field. Pure.

    excluded_ranges: Annotated[list[str] | None, needs(Feature.VAULT_FIELDS)] = None
    local: Annotated[bool, ignored("there is no performance replication")] = False

An older leader would ignore the stored value of a new field, so a request that sets one is rejected during an upgrade. If
the field restricts nothing, `ignored_until` drops it instead, as the older release does.
A request that sets an ignored field gets a warning. `tests/repo/test_no_ignored_fields.py` checks that every field is either
used or marked.

The other marks only shape the forms of the web interface, and change nothing in the API:

    @common("username", "password")
    @keeps_omitted
    class WriteConfig(Struct):
        client_key: Annotated[str | None, confidential(), MULTILINE] = None
"""

from collections.abc import Callable
from functools import cache
from typing import Annotated, Any, Final, TypeVar, get_args, get_origin

from msgspec import Meta, Struct, structs

from conclave.sdk.engine import Context, Feature

NEEDS: Final = "needs"
DROPPED: Final = "dropped"
IGNORED: Final = "ignored"
FORM: Final = "form."
"""Starts the marks that set an attribute of `descriptions.Field`."""
COMMON_NAMES: Final = "__conclave_common__"
KEEPS_OMITTED: Final = "__conclave_keeps_omitted__"

S = TypeVar("S", bound=type[Struct])


def _for_forms(**attributes: Any) -> Meta:
    return Meta(extra={FORM + name: value for name, value in attributes.items()})


MULTILINE: Final = _for_forms(is_multiline=True)
"""Marks text with line breaks, such as PEM; in a list, each item has them."""
HIDDEN: Final = _for_forms(is_hidden=True)
"""Marks a field that forms leave out: an older name, or one that must be empty."""
NOT_SECRET: Final = _for_forms(is_confidential=False)
"""Marks a field that is not a secret, although its name suggests one."""
REQUESTED: Final = _for_forms(is_requested=True)
"""Marks a boolean option of a read that pages set, because the response is incomplete without it."""


def needs(feature: Feature) -> Meta:
    """Mark a field that takes only an empty value or its default until every member has a feature."""
    return Meta(extra={NEEDS: feature})


def ignored_until(feature: Feature) -> Meta:
    """Mark a field that is dropped with a warning until every member has a feature. It needs an immutable default."""
    return Meta(extra={DROPPED: feature})


def ignored(reason: str) -> Meta:
    """Mark a field of Vault's API that has no effect here; `reason` ends the sentence "it has no effect: …"."""
    return Meta(description=f"Has no effect: {reason}.", extra={IGNORED: reason})


def confidential(*, set_if: str = "") -> Meta:
    """Mark a secret. `set_if` names a value of the read that is empty or false while this secret is not set."""
    return _for_forms(is_confidential=True, set_if=set_if)


def redacted_in_reads(placeholder: str = "") -> Meta:
    """Mark a field that reads return without its secret parts; they are missing, or replaced by a placeholder."""
    return _for_forms(redaction=placeholder)


def read_as(name: str) -> Meta:
    """Mark a field that reads return under another name."""
    return _for_forms(read_name=name)


def read_with(items: tuple[str, ...]) -> Meta:
    """Mark a list to which reads add these items, so that a form does not write them."""
    return _for_forms(added_items=items)


def read_as_map(written_form: Callable[[Any], Any]) -> Meta:
    """Mark a string or list that reads return as a map; the function converts that back, for a form."""
    return _for_forms(written_form=written_form)


def common(*names: str) -> Callable[[S], S]:
    """Name the fields of a Struct that most people set. Forms show them in this order, and fold the others away."""

    def mark(declared: S) -> S:
        if unknown := set(names).difference(declared.__struct_encode_fields__):
            raise TypeError(f"{declared.__name__} has no fields {sorted(unknown)}")
        setattr(declared, COMMON_NAMES, names)
        return declared

    return mark


def keeps_omitted(declared: S) -> S:
    """Mark a Struct whose omitted fields stay unchanged, so that forms send only changes. Subclasses do not inherit this."""
    setattr(declared, KEEPS_OMITTED, True)
    return declared


def check_marks(ctx: Context, fields: Struct) -> None:
    """Apply the marks of the fields that a request sets.

    Raises:
        Unavailable: one needs a feature that some member lacks.
    """
    for field, feature in marked_fields(type(fields), DROPPED):
        value = getattr(fields, field.name)
        if value and value != field.default and not ctx.supports(feature):
            structs.force_setattr(fields, field.name, field.default)
            ctx.warn(f"'{field.encode_name}' was ignored; set it again once every node of the cluster is upgraded")
    for field, mark in marked_fields(type(fields), NEEDS, IGNORED):
        value = getattr(fields, field.name)
        if value and isinstance(mark, str):
            ctx.advise(f"'{field.encode_name}' has no effect: {mark}")
        elif value and value != field.default:
            ctx.require(mark, f"'{field.encode_name}'")


@cache
def marked_fields(declared: type[Struct], *kinds: str) -> tuple[tuple[structs.FieldInfo, Any], ...]:
    """Return each field that has a mark of these kinds, with the mark's value."""
    return tuple(
        (field, mark)
        for field in structs.fields(declared)
        if get_origin(field.type) is Annotated
        for each in get_args(field.type)[1:]
        if isinstance(each, Meta)
        for kind, mark in (each.extra or {}).items()
        if kind in kinds
    )

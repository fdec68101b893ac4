"""Marks: what the declaration of a request's field says beyond its type. Pure.

Each mark is a `msgspec.Meta` with an entry in `extra`, where the core, the policies and the web interface look it up.

    excluded_ranges: Annotated[list[str] | None, needs(Feature.EXCLUDED_RANGES)] = None
    local: Annotated[bool, ignored("there is no performance replication")] = False

A mark goes into the field's `Annotated`, after its `Meta`. In a union, a constraint belongs to one type, and marks stay
outside: `Annotated[Annotated[str, Meta(max_length=64)] | None, confidential()]`.

Some marks are for upgrades, during which a member with the older release may become the leader. It would ignore the stored
value of a new field. So `needs` rejects a request that sets such a field until all members are upgraded. If the field
restricts nothing, `ignored_until` drops it instead, as the older release does.

`ignored` marks a field that never has an effect, and a request that sets it gets a warning.
`tests/repo/test_no_ignored_fields.py` checks that every field is either used or marked.

Some marks are for policies, whose *rules* can allow and deny the values of a field. If a handler takes "Admin" for "admin", a
rule that denies one must deny both. `normalized`, `older_name_of`, `in_path` and `implied_by` declare such other ways to send
the same value. White space around a value needs no mark.

The other marks only shape the forms of the web interface and the descriptions, and change nothing in the API:

    @common("username", "password")
    @keeps_omitted
    class WriteConfig(Struct):
        client_key: Annotated[str | None, confidential(), MULTILINE] = None
"""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final

from msgspec import NODEFAULT, Meta, Struct, structs

from conclave.cluster.features import ONCE_UPGRADED
from conclave.formats.annotations import metadata_of
from conclave.formats.durations import parse_seconds
from conclave.formats.text import clean_value
from conclave.sdk.engine import Context, Feature
from conclave.sdk.engine.mark_keys import DENIED_AS, DROPPED, IMPLIED_BY, IN_PATH, NEEDS, NORMALIZED, OLDER_NAME_OF

IGNORED: Final = "ignored"
NESTED: Final = "nested"
NULL_MEANS: Final = "null_means"
FORM: Final = "form."
"""Starts the marks that set an attribute of `descriptions.Field`."""
COMMON_NAMES: Final = "__conclave_common__"
KEEPS_OMITTED: Final = "__conclave_keeps_omitted__"


class Reference(Struct, frozen=True):
    """The objects that a field names; `refers_to` explains the attributes."""

    lists: tuple[str, ...]
    also: tuple[str, ...] = ()
    is_checked: bool = True
    admitted_by: str = ""
    name_key: str = ""
    id_key: str = ""


POLICIES: Final = Reference(("/sys/policies/acl",))
ENTITIES: Final = Reference(("/identity/entity/id",), name_key="name", id_key="id")
GROUPS: Final = Reference(("/identity/group/id",), name_key="name", id_key="id")
AUTH_MOUNTS: Final = Reference(("/sys/auth",), id_key="accessor")


def split_commas(text: str) -> list[str]:
    """Return the entries of a text that is a list, without white space around them."""
    entries = map(clean_value, text.split(","))
    return [entry for entry in entries if entry]


def seconds_in(text: str) -> int | str:
    """Return the seconds of a duration; any other text, such as a glob, stays as it is."""
    try:
        return parse_seconds(text) if text else text
    except ValueError:
        return text


def null_means(empty: list[str] | dict[str, str]) -> Meta:
    """Mark a list or map for which null means `empty`, because Terraform's provider sends null for an empty one.

    Without this mark, null keeps the stored value.
    """
    return Meta(extra={NULL_MEANS: empty})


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
COMMA_SEPARATED: Final = Meta(extra={FORM + "is_comma_separated": True, NORMALIZED: split_commas})
"""Marks a string that is a list of names, so that forms and policies treat it as one."""
POLICY_NAMES: Final = Meta(
    extra={FORM + "refers_to": POLICIES, NORMALIZED: lambda text: [name.lower() for name in split_commas(text)]}
)
"""Marks names of policies, which ignore case."""
DURATION_TEXT: Final = Meta(extra={NORMALIZED: seconds_in, FORM + "is_duration_text": True})
"""Marks a string that is a duration. A field of the type `Seconds` needs no mark."""
PASSWORD_POLICY_NAME: Final = _for_forms(refers_to=Reference(("/sys/policies/password",)))
"""Marks the name of a password policy, so that forms offer the existing ones."""
ENTITY_IDS: Final = _for_forms(refers_to=ENTITIES)
"""Marks ids of entities. People choose or type names, and the form converts them."""
GROUP_IDS: Final = _for_forms(refers_to=GROUPS)
"""Marks ids of groups. People choose or type names, and the form converts them."""
AUTH_ACCESSORS: Final = _for_forms(refers_to=AUTH_MOUNTS)
"""Marks accessors of auth methods. People choose or type names, and the form converts them."""


def normalized(normalize: Callable[[str], Any], *, only_denies: bool = False) -> Meta:
    """Mark a string, or a list of strings, of which the handler takes several spellings for one value.

    The function returns that value, or a list of values; it may raise `ValueError`. Only policies use it: the handler still
    gets what was sent. It also gets the values of rules, so it should return a glob as a glob.

    Set `only_denies` if the spellings are one value only in some cases. For example, the common name of a certificate ignores
    case only if it is a host name. A rule that denies one spelling then denies all, but each must be allowed by itself.
    """
    return Meta(extra={DENIED_AS if only_denies else NORMALIZED: normalize})


def implied_by(values_of: Callable[[Mapping[str, Any]], list[Any]], *, only_denies: bool = False) -> Meta:
    """Mark a field that can also get values from other fields of the request.

    `values_of` gets all fields as they were sent, and returns these implied values. Rules for the marked field judge them,
    too. With `only_denies`, they are other spellings of the field's value: a rule can deny them, but need not allow them.
    """
    return Meta(extra={IMPLIED_BY: (values_of, only_denies)})


def older_name_of(name: str) -> Meta:
    """Mark another name of a field. Rules for one name hold for both, and forms leave this one out."""
    return Meta(description=f"The older name of {name}.", extra={OLDER_NAME_OF: name, FORM + "is_hidden": True})


def in_path(placeholder: str) -> Meta:
    """Mark a field that another route of the handler takes from this placeholder. Rules for the field hold for both."""
    return Meta(extra={IN_PATH: placeholder})


def nested(fields: type[Struct]) -> Meta:
    """Mark an object of which the handler takes only these fields. Approvers see its other entries as ignored."""
    return Meta(extra={NESTED: fields})


def needs(feature: Feature) -> Meta:
    """Mark a field that takes only an empty value or its default until every member has a feature."""
    return Meta(extra={NEEDS: feature})


def ignored_until(feature: Feature) -> Meta:
    """Mark a field that is dropped with a warning until every member has a feature. It needs a default."""
    return Meta(extra={DROPPED: feature})


def ignored(reason: str) -> Meta:
    """Mark a field of Vault's API that has no effect here; `reason` ends the sentence "it has no effect: …"."""
    return Meta(description=f"Has no effect: {reason}.", extra={IGNORED: reason})


def confidential(*, set_if: str = "") -> Meta:
    """Mark a secret.

    Reads do not return a secret, so `set_if` tells a form whether one is stored. It names a field of the read's response that
    is empty or false while the secret is not set, as `oidc_client_id` is for `oidc_client_secret`. If reads return a
    placeholder for the secret, and only while it is set, name the secret's own field.
    """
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


def refers_to(
    *lists: str,
    also: tuple[str, ...] = (),
    is_checked: bool = True,
    admitted_by: str = "",
    name_key: str = "",
    id_key: str = "",
) -> Meta:
    """Mark a field that names other objects. Forms offer them, and warn about a name that does not exist.

    Args:
        lists: the paths that list them: below the mount, or whole paths with a leading slash.
        also: valid values that no list has, such as "*".
        is_checked: False if other values are usual, too: patterns, or objects that are created later.
        admitted_by: the object's field with the globs that the name of the referring record must match.
        name_key: for a list of ids, the entry of `key_info` with the name.
        id_key: if the field takes ids, their entry of `key_info`; "id" for a list of ids. People then type names.
    """
    return _for_forms(refers_to=Reference(lists, also, is_checked, admitted_by, name_key, id_key))


def sent_as(kind: str, *, of: str = "") -> Meta:
    """Mark a field whose handler converts it, with the type that clients send. OpenAPI and the manual show that type.

    Args:
        kind: a type of JSON Schema, such as "array" or "boolean"; or "duration".
        of: the type of an array's items.
    """
    return _for_forms(sent_kinds=(kind, of))


def one_of(*values: str) -> Meta:
    """Mark the values that forms offer. Unlike with a `Literal`, the handler checks the field, with its own message."""
    return _for_forms(offered=values)


def reset_by(value: str | int) -> Meta:
    """Mark a field that an empty value leaves unchanged. If a user empties its input, the form sends this value instead."""
    return _for_forms(reset_value=value)


def kept_while(*unchanged: str) -> Meta:
    """Mark a secret field that reads do not return. A form keeps its stored value only while these fields are unchanged.

    Name all fields that decide who receives the secret: the address, the CA, and the settings of the verification.
    The write must keep the field if it is omitted, or else take `keep_stored` (`stored_fields.py`).
    """
    return _for_forms(kept_while=unchanged)


def group(title: str) -> Meta:
    """Start a group of fields, which ends at the next one. Forms fold each group away under its title."""
    return _for_forms(group=title)


def common[S: type[Struct]](*names: str) -> Callable[[S], S]:
    """Name the fields of a Struct that most people set. Forms show them in this order, and fold the others away.

    Without this mark, forms show the first six fields.
    """

    def mark(declared: S) -> S:
        if unknown := set(names).difference(declared.__struct_encode_fields__):
            raise TypeError(f"{declared.__name__} has no fields {sorted(unknown)}")
        setattr(declared, COMMON_NAMES, names)
        return declared

    return mark


def keeps_omitted[S: type[Struct]](declared: S) -> S:
    """Mark a Struct whose omitted fields stay unchanged, so that forms send only changes. Subclasses do not inherit this."""
    setattr(declared, KEEPS_OMITTED, True)
    return declared


def check_marks(ctx: Context, fields: Struct) -> None:
    """Apply `ignored_until`, `ignored` and `needs` to the fields that a request sets. The first resets a field in place.

    Raises:
        Unavailable: one needs a feature that some member lacks.
    """
    for field, feature in marked_fields(type(fields), DROPPED):
        value = getattr(fields, field.name)
        if value and value != field.default and not ctx.supports(feature):
            default = field.default if field.default_factory is NODEFAULT else field.default_factory()
            structs.force_setattr(fields, field.name, default)
            ctx.warn(f"'{field.encode_name}' was ignored; set it again {ONCE_UPGRADED}")
    for field, mark in marked_fields(type(fields), NEEDS, IGNORED):
        value = getattr(fields, field.name)
        if value and isinstance(mark, str):  # The mark of `ignored` is a reason; that of `needs` is a feature.
            ctx.advise(f"'{field.encode_name}' has no effect: {mark}")
        elif value and value != field.default:
            ctx.require(mark, f"'{field.encode_name}'")


@cache
def marked_fields(declared: type[Struct], *kinds: str) -> tuple[tuple[structs.FieldInfo, Any], ...]:
    """Return each field that has a mark of these kinds, with the mark's value."""
    found: list[tuple[structs.FieldInfo, Any]] = []
    for field in structs.fields(declared):
        for metadata in metadata_of(field.type):
            if isinstance(metadata, Meta) and metadata.extra:
                found += [(field, mark) for kind, mark in metadata.extra.items() if kind in kinds]
    return tuple(found)

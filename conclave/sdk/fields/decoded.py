"""The fields of a request as its handler takes them, for the parameter rules of policies. Pure.

A policy's `allowed_parameters` and `denied_parameters` must judge the meaning of a value, not its spelling. Otherwise a
client could avoid a denial: 1 and "true" are one boolean, "a,b" is a list, "1h" is 3600, and `policies` is `token_policies`.

So `decoded_fields` pairs each sent value with a function that returns its meaning. `core/policy/parameter_rules.py` applies
that function to the sent value and to the values in a rule, and compares the results.

The field's type gives most of the meaning. Its *marks*, which are annotations in its declaration, give the rest (`marks.py`):

    NORMALIZED       a function that maps all spellings of a value to one
    DENIED_AS        the same, but only for denials
    OLDER_NAME_OF    the field is another name of a field
    IMPLIED_BY       other fields of the request can give this field values
    IN_PATH          another route of the handler takes the value from a placeholder in its path
    NULL_MEANS       null empties the field
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from typing import Any, Final, NamedTuple

from msgspec import Struct, structs

from conclave.sdk.engine import Declaration, Request
from conclave.sdk.engine.mark_keys import DENIED_AS, IMPLIED_BY, IN_PATH, NORMALIZED, OLDER_NAME_OF
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import converters_of, reject_long
from conclave.sdk.fields.marks import NULL_MEANS, POLICY_NAMES, marked_fields

type Decode = Callable[[Any], list[Any] | None]
"""Returns the entries of a list, the "key=value" pairs of a map, or else the one value; None if it is invalid."""
ENTRIES_MAX: Final = 50_000
"""Limit of the entries in a text that is normalised one by one: about 20 ms."""
POLICY_FIELDS: Final = frozenset({"policies", "token_policies"})
"""These have names of policies even without a mark, or without a declaration."""
_POLICY_NAMES: Final[Callable[[str], Any]] = (POLICY_NAMES.extra or {})[NORMALIZED]
"""The function with which the mark `POLICY_NAMES` normalises the name of a policy."""


class Decoded(Struct, frozen=True):
    """A field of a request.

    Attributes:
        sent: its plain JSON value.
        decode: gives the meaning of that value, or of a value in a rule.
        names: the field's other names.
        loose_decode: like `decode`, but it treats more spellings as one value. Only denials use it. None without `DENIED_AS`.
        implied: further spellings of its value. A denial of one of them holds for the field, but they need not be allowed.
        is_in_path: whether it was not sent as a field, but as a segment of the path or in another field.
        placeholder: the name of the route's placeholder, if the value comes from the path.
    """

    sent: Any
    decode: Decode
    names: tuple[str, ...] = ()
    loose_decode: Decode | None = None
    implied: tuple[str, ...] = ()
    is_in_path: bool = False
    placeholder: str = ""


class _Meaning(NamedTuple):
    """What a field's declaration says about its values: the attributes of `Decoded` after `sent`, in their order."""

    decode: Decode
    other_names: tuple[str, ...]
    loose_decode: Decode | None


def decoded_fields(request: Request, declared: Declaration | None, arguments: Mapping[str, str]) -> dict[str, Any]:
    """Return the fields of a request: the declared ones as `Decoded`, the others as plain values.

    `arguments` has the values of the placeholders in the request's path.

    Raises:
        InvalidRequest: the body is not a JSON object.
        TooLarge: the handler would reject so long a body.
    """
    if declared is None or declared.fields is None:
        return request.parameters()
    reject_long(request.body, declared.fields)
    given = request.parameters()
    known = _declared(declared.fields)
    found = {name: Decoded(value, *known[name]) if name in known else value for name, value in given.items()}
    for field, _ in marked_fields(declared.fields, NULL_MEANS):
        name = field.encode_name
        if name in given and given[name] is None:  # Null empties such a field, so a denial of "" holds for it.
            found[name] = structs.replace(found[name], implied=("",))
    # `values_of` computes further values of the field from the sent fields. There are two kinds:
    #
    # * With `only_denies`, they are other spellings of the sent value, such as a host name in punycode. A rule can deny
    #   them, but need not allow them. `values_of` must return none unless the field was sent.
    # * Otherwise they count as sent in this field, so a rule must also allow them.
    for field, (values_of, only_denies) in marked_fields(declared.fields, IMPLIED_BY):
        name = field.encode_name
        implied = values_of(given)
        if implied and only_denies:
            found[name] = structs.replace(found[name], implied=tuple(implied))
        elif implied:
            found[name] = _with_implied(known[name], given.get(name), implied)
    for field, placeholder in marked_fields(declared.fields, IN_PATH):
        if arguments.get(placeholder):  # The path has precedence.
            name = field.encode_name
            # Rules judge the values of a field with `is_in_path`. But a rule that denies all parameters, or allows only
            # others, does not reject the request for that field.
            is_in_path = given.get(name) is None
            found[name] = Decoded(arguments[placeholder], *known[name], is_in_path=is_in_path, placeholder=placeholder)
    return found


def _with_implied(meaning: _Meaning, value: Any, implied: list[Any]) -> Decoded:
    """Return a field with its own value, which is None if it was not sent, and the values that other fields give it."""
    loose_decode = None if meaning.loose_decode is None else partial(_decode_each, meaning.loose_decode)
    return Decoded(
        sent=[value, *implied] if value else implied,
        decode=partial(_decode_each, meaning.decode),
        names=meaning.other_names,
        loose_decode=loose_decode,
        is_in_path=value is None,
    )


def with_other_names(
    fields: dict[str, Any], declared: Declaration, others: Iterable[Mapping[str, str]]
) -> dict[str, Any]:
    """Let the denials of fields that name an object hold for its other names; see `Engine.other_names`.

    Each item of `others` is another way to name the request's object, as values by placeholder. They are added to `implied`
    of the fields that stand for these placeholders. This changes `fields`, a result of `decoded_fields`, and returns it.
    """
    marked = () if declared.fields is None else marked_fields(declared.fields, IN_PATH)
    for named in others:
        for field, placeholder in marked:
            if (found := fields.get(field.encode_name)) is not None and named.get(placeholder):
                fields[field.encode_name] = structs.replace(found, implied=(*found.implied, named[placeholder]))
    return fields


def undeclared(name: str, value: Any) -> Decoded | None:
    """Decode a field that has no declaration. That is possible only for `POLICY_FIELDS`; for any other, return None."""
    return Decoded(value, partial(_decode, name, _unchanged, _POLICY_NAMES)) if name in POLICY_FIELDS else None


def placeholder_values(request: Request, declared: Declaration) -> dict[str, str]:
    """Return the fields of a request that another route takes from its path, by the names of these placeholders."""
    if declared.fields is None:
        return {}
    marked = marked_fields(declared.fields, IN_PATH)
    if not marked:
        return {}
    given = request.parameters()
    known = _declared(declared.fields)
    found = {}
    for field, placeholder in marked:
        meaning = known[field.encode_name]
        for name in (field.encode_name, *meaning.other_names):  # The first name with a value decides.
            if given.get(name) is None:
                continue
            entries = meaning.decode(given[name])
            if entries and entries[0]:
                found[placeholder] = str(entries[0])
                break
    return found


@cache
def _declared(fields: type[Struct]) -> dict[str, _Meaning]:
    """Return the meaning of each field, by its name. An older name has the normalisation of the current one."""
    normalizers = {field.encode_name: mark for field, mark in marked_fields(fields, NORMALIZED)}
    loose_normalizers = {field.encode_name: mark for field, mark in marked_fields(fields, DENIED_AS)}
    current_names = {field.encode_name: mark for field, mark in marked_fields(fields, OLDER_NAME_OF)}
    converters = converters_of(fields)
    found: dict[str, _Meaning] = {}
    for name, convert in converters.items():
        current_name = current_names.get(name, name)
        normalize = normalizers.get(name) or normalizers.get(current_name)
        if normalize is None and name in POLICY_FIELDS:
            normalize = _POLICY_NAMES
        all_names = [each for each in converters if current_names.get(each, each) == current_name]
        other_names = tuple(each for each in all_names if each != name)
        loose_decode: Decode | None = None
        if current_name in loose_normalizers:
            loose_decode = partial(_decode, name, convert, loose_normalizers[current_name])
        found[name] = _Meaning(partial(_decode, name, convert, normalize), other_names, loose_decode)
    return found


def _decode_each(decode: Decode, value: Any) -> list[Any]:
    """Decode several values of one field. An invalid one stays as it is, and does not hide the meaning of the others."""
    decoded: list[Any] = []
    for each in _as_list(value):
        entries = decode(each)
        if entries is None:
            decoded.append(each)
        else:
            decoded += entries
    return decoded


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _unchanged(value: Any) -> Any:
    return value


def _commas_in(value: Any) -> int:
    return sum(each.count(",") for each in _as_list(value) if isinstance(each, str))


def _decode(
    name: str, convert: Callable[[Any], Any], normalize: Callable[[str], Any] | None, value: Any
) -> list[Any] | None:
    """With its first three arguments bound, this is the `Decode` of a field."""
    if normalize is not None and _commas_in(value) >= ENTRIES_MAX:
        raise InvalidRequest(f"'{name}' has more than {ENTRIES_MAX} entries")
    try:
        converted = convert(value)
        if isinstance(converted, dict):
            return [f"{key}={each}" if isinstance(each, str) else {key: each} for key, each in converted.items()]
        entries = converted if isinstance(converted, list) else [converted]
        if normalize is None:
            return entries
        normalized: list[Any] = []
        for entry in entries:
            normal = normalize(entry) if isinstance(entry, str) else entry
            if isinstance(normal, list):  # Normalising can split a text into several entries.
                normalized += normal
            else:
                normalized.append(normal)
    except ValueError, TypeError:
        return None
    return normalized

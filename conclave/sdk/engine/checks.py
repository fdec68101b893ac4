"""The checks that make a wrong `@operation` fail when its engine is imported, instead of at its first request. Pure.

An operation declares a route, such as `keys/{name}`, and may declare a Struct with the request's *fields*. Its handler is
called with `ctx`, each placeholder by name, and the decoded fields as `body`. A *mark* is an entry in a field's `Annotated`,
such as `confidential()` (`sdk/fields/marks.py`).

* The checks reject only what cannot work: a route that always fails, or a field for which no client can send a value.
* An annotation may name a class that is defined later. Such fields wait for `check_complete`, after the import.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import cache
from types import NoneType
from typing import Annotated, Any, Final, Union, get_origin, get_type_hints

from msgspec import Struct, msgpack, structs
from msgspec import inspect as kinds

from conclave.formats.annotations import unaliased
from conclave.sdk.engine.mark_keys import has_misplaced_mark
from conclave.sdk.messages import Operation

_JSON_TYPES: Final = (dict, list, str, int, float, bool)
_CONSTRAINT_ADVICE: Final = "; in a union, write `Annotated[Annotated[str, Meta(max_length=64)] | None, OTHER_MARKS]`"


class _Unresolved(TypeError):
    """An annotation cannot be evaluated, perhaps only while its module is being imported."""


def check_route(
    where: str,
    handler: Callable[..., Any],
    placeholders: Sequence[str],
    operation: Operation,
    fields: type[Struct] | None,
) -> None:
    """Check that requests can be decoded into `fields`, and passed to the handler; `where` starts the message.

    Raises:
        TypeError: they cannot.
    """
    given = [*placeholders] if fields is None else [*placeholders, "body"]
    if len(set(given)) < len(given):
        raise TypeError(f"{where}: each placeholder needs a name of its own, and the fields are named `body`")
    signature = inspect.signature(handler)
    taken = list(signature.parameters.values())[2:]  # after `self` and `ctx`
    needed = {each.name for each in taken if each.default is each.empty}
    accepted = {each.name for each in taken}
    if not needed <= set(given) <= accepted:
        raise TypeError(f"{where}: the method takes {sorted(needed)}, and is given {sorted(given)}")
    _check_call(where, signature, given)
    if fields is not None:
        with suppress(_Unresolved):  # For a plugin, `plugins.py` repeats this check after the import.
            check_complete(where, operation, fields)
        _check_body_parameter(where, handler, signature.parameters["body"].annotation, fields)


def check_method(where: str, engine: type, name: str, given: Collection[str]) -> None:
    """Check a method that serves a route which it has not declared itself, such as an override.

    Raises:
        TypeError: it does not exist, or does not take these arguments.
    """
    if not hasattr(engine, name):
        raise TypeError(f"{where}: the class has no method {name!r}")
    if inspect.isfunction(method := inspect.getattr_static(engine, name, None)):
        _check_call(where, inspect.signature(method, follow_wrapped=False, annotation_format=Format.STRING), given)


def check_complete(where: str, operation: Operation, fields: type[Struct]) -> None:
    """Check the fields of a route, whose annotations must all be defined by now.

    Raises:
        TypeError: one is not, or a field takes no value.
    """
    if not (isinstance(fields, type) and issubclass(fields, Struct)):
        raise TypeError(f"{where}: the fields must be True or a subclass of msgspec.Struct, not {fields!r}")
    try:
        problem = _problem_of(fields, is_query=operation not in (Operation.UPDATE, Operation.PATCH))
    except _Unresolved as error:
        raise _Unresolved(f"{where}: an annotation in {fields.__name__} cannot be evaluated: {error}") from None
    if problem:
        raise TypeError(f"{where}: {problem}")


def _check_call(where: str, signature: inspect.Signature, given: Collection[str]) -> None:
    try:
        signature.bind("self", "ctx", **dict.fromkeys(given))
    except TypeError as error:
        call = ", ".join(("self", "ctx", *(f"{name}=…" for name in given)))
        raise TypeError(f"{where}: the method is called with ({call}): {error}") from None


def _check_body_parameter(where: str, handler: Callable[..., Any], annotation: object, fields: type[Struct]) -> None:
    """Reject a handler that was written for another Struct, and reads a field that the declared one lacks."""
    if annotation is fields:
        return
    function = inspect.unwrap(handler)
    if not inspect.isfunction(function):
        return
    expected = function.__globals__.get(annotation) if isinstance(annotation, str) else unaliased(annotation)
    if not (isinstance(expected, type) and issubclass(expected, Struct)):
        return
    if issubclass(expected, fields):
        return
    used_names = function.__code__.co_names  # They include the name of each attribute that the handler reads.
    for name in expected.__struct_fields__:
        if name in used_names and not hasattr(fields, name):
            raise TypeError(f"{where}: the method reads {expected.__name__}.{name}, and is given {fields.__name__}")


@cache
def _problem_of(fields: type[Struct], *, is_query: bool) -> str:
    """Return what is wrong with the first field that takes no value; empty if there is none."""
    try:
        hints = get_type_hints(fields, include_extras=True)
    except Exception as error:  # noqa: BLE001  # An annotation in a string is any expression.
        raise _Unresolved(error) from None
    for name in fields.__struct_fields__:
        try:
            hint = unaliased(hints[name])
            if has_misplaced_mark(hint):
                return f"the field {fields.__name__}.{name} has a mark on a part of its type; put it on the whole field"
            if _is_plain(hint):
                msgpack.Decoder(hint)  # It checks the constraints, many times faster than `type_info`.
                continue
            kind = kinds.type_info(hint)
            problem = next(_unconvertible(kind, seen=[], is_whole_field=True), "")
            # An optional field without a text form is allowed: it may be meant for a write that shares the Struct.
            if is_query and _has_no_text(kind) and _is_required(fields, name):
                problem = "a query has only text; take a string, a number, a boolean, or a list of these"
        except (NameError, AttributeError) as error:  # in a Struct within this one
            raise _Unresolved(error) from None
        except (TypeError, ValueError) as error:
            problem = str(error)
            if problem.startswith("Can only set"):  # msgspec's error for a constraint on a type that cannot have it
                problem += _CONSTRAINT_ADVICE
        if problem:
            return f"the field {fields.__name__}.{name} cannot be decoded: {problem}"
    return ""


def _is_required(fields: type[Struct], name: str) -> bool:
    return any(field.required for field in structs.fields(fields) if field.name == name)


def _is_plain(hint: Any) -> bool:
    """Tell whether a type has only strings, numbers, booleans and lists, as most have."""
    if isinstance(hint, type):
        return hint in _JSON_TYPES or hint is NoneType
    is_composite = get_origin(hint) in (Annotated, Union, list)
    return is_composite and all(map(_is_plain, getattr(hint, "__args__", ())))  # `__args__` omits the marks.


def _unconvertible(kind: kinds.Type, seen: list[type], *, is_whole_field: bool = False) -> Iterator[str]:
    """Yield each reason why no request can give a value of this type, although msgspec accepts the type."""
    # `fields/bodies.py` converts the plain values of JSON to a field's type. `seen` has the Structs that are already checked.
    match kind:
        case kinds.Metadata():
            yield from _unconvertible(kind.type, seen, is_whole_field=is_whole_field)
        case kinds.UnionType():
            for each in kind.types:
                yield from _unconvertible(each, seen, is_whole_field=is_whole_field)
        case kinds.CustomType() if not _has_json_values(kind.cls):
            yield f"no JSON value is a {kind.cls.__name__}; take a string or a Struct, and convert it in the handler"
        case kinds.RawType() if not is_whole_field:
            yield "only a whole field can be Raw"
        case kinds.DictType() if isinstance(kind.key_type, kinds.IntType | kinds.FloatType | kinds.BoolType):
            yield "the keys of a JSON object are strings"
        case kinds.DictType():
            yield from _unconvertible(kind.value_type, seen)
        case kinds.CollectionType():
            yield from _unconvertible(kind.item_type, seen)
        case kinds.TupleType():
            for each in kind.item_types:
                yield from _unconvertible(each, seen)
        case kinds.StructType() if kind.cls not in seen:
            yield from _unconvertible_fields(kind, seen)
        case _:
            pass


def _unconvertible_fields(kind: kinds.StructType, seen: list[type]) -> Iterator[str]:
    seen.append(kind.cls)  # A struct may contain itself.
    for field in kind.fields:
        for problem in _unconvertible(field.type, seen):
            yield f"{field.name}: {problem}"


def _has_no_text(kind: kinds.Type) -> bool:
    """Tell whether the text of a query parameter can never become a value of this type."""
    match kind:
        case kinds.Metadata():
            return _has_no_text(kind.type)
        case kinds.LiteralType():
            return not any(isinstance(each, str) for each in kind.values)
        case _:
            return isinstance(kind, kinds.StructType | kinds.TupleType | kinds.VarTupleType | kinds.SetType)


def _has_json_values(kind: type) -> bool:
    return any(isinstance(each(), kind) for each in _JSON_TYPES)

"""Looks inside `type` aliases, for code that inspects annotations. Pure.

`typing.get_origin` and `get_args` do not look inside them. So without this module, a field of the type
`type Owner = Annotated[str, needs(…)]` would silently lose its metadata, here `needs(…)`.
"""

from collections.abc import Iterator
from typing import Annotated, Any, Literal, NewType, TypeAliasType, Union, get_args, get_origin


def unaliased(annotation: Any, _enclosing: frozenset[TypeAliasType] = frozenset()) -> Any:
    """Return an annotation as if each of its aliases were written out. An alias within itself stays as it is."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    alias = origin or annotation  # For a generic alias with arguments, such as `Many[int]`, the origin is the alias.
    if isinstance(alias, TypeAliasType):
        if alias in _enclosing:  # It is being written out already, as in `type Tree = list[Tree]`.
            return annotation
        return unaliased(_value_of(alias, arguments), _enclosing | {alias})
    if origin is Annotated:
        annotated, *metadata = arguments
        return Annotated[unaliased(annotated, _enclosing), *metadata]
    if origin is None or origin is Literal:  # The arguments of a `Literal` are values, not types.
        return annotation
    inner = tuple(unaliased(each, _enclosing) for each in arguments)
    return annotation if inner == arguments else origin[inner]


def metadata_of(annotation: Any) -> tuple[Any, ...]:
    """Return the metadata of an `Annotated`, also within an alias or a union such as `Owner | None`."""
    written = unaliased(annotation)
    if get_origin(written) is Annotated:
        return (*metadata_of(written.__origin__), *written.__metadata__)
    if get_origin(written) is Union:
        return tuple(each for member in get_args(written) for each in metadata_of(member))
    return ()


def all_metadata_of(written: Any) -> Iterator[Any]:
    """Yield the metadata at any depth of an annotation without aliases, also that of a list's items."""
    if get_origin(written) is Annotated:
        yield from written.__metadata__
    if isinstance(written, NewType):
        yield from all_metadata_of(unaliased(written.__supertype__))
    for each in get_args(written):
        yield from all_metadata_of(each)


def _value_of(alias: TypeAliasType, arguments: tuple[Any, ...]) -> Any:
    """Return the value of an alias, with the arguments of a generic one filled in."""
    defaults = {each: each.__default__ for each in alias.__type_params__ if each.has_default()}
    given = defaults | dict(zip(alias.__type_params__, arguments, strict=False))
    value = alias.__value__
    if not given:
        return value
    parameters = getattr(value, "__parameters__", ())
    if parameters:  # as in `type Many[T] = list[T]`
        return value[tuple(given[each] for each in parameters)]
    for parameter, argument in given.items():
        if parameter is value:  # as in `type Same[T] = T`
            return argument
    return value

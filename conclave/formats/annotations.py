"""Looks inside `type` aliases, for code that inspects annotations. Pure.

`typing.get_origin` and `get_args` do not. So without this, a field of the type `type Owner = Annotated[str, needs(…)]`
would silently lose its mark.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Annotated, Any, Literal, NewType, TypeAliasType, get_args, get_origin


def unaliased(annotation: Any, _enclosing: frozenset[TypeAliasType] = frozenset()) -> Any:
    """Return an annotation as if each of its aliases were written out. An alias within itself stays as it is."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    alias = origin or annotation
    if isinstance(alias, TypeAliasType):
        if alias in _enclosing:
            return annotation
        return unaliased(_value_of(alias, arguments), _enclosing | {alias})
    if origin is Annotated:
        return Annotated[unaliased(arguments[0], _enclosing), *arguments[1:]]
    if origin is None or origin is Literal:
        return annotation
    inner = tuple(unaliased(each, _enclosing) for each in arguments)
    return annotation if inner == arguments else origin[inner]


def metadata_of(annotation: Any) -> Iterator[Any]:
    """Yield the metadata at any depth, the outermost first: also within an alias, a union or a list's items."""
    return chain.from_iterable(metadata_groups(annotation))


def metadata_groups(annotation: Any) -> list[tuple[Any, ...]]:
    """Return the same, with one tuple for each `Annotated`."""
    return list(_groups_in(unaliased(annotation)))


def _groups_in(written: Any) -> Iterator[tuple[Any, ...]]:
    if get_origin(written) is Annotated:
        yield written.__metadata__
    if isinstance(written, NewType):
        yield from metadata_groups(written.__supertype__)
    for each in get_args(written):
        yield from _groups_in(each)


def _value_of(alias: TypeAliasType, arguments: tuple[Any, ...]) -> Any:
    """Return the value of an alias, with the arguments of a generic one filled in."""
    defaults = {each: each.__default__ for each in alias.__type_params__ if each.has_default()}
    given, value = defaults | dict(zip(alias.__type_params__, arguments, strict=False)), alias.__value__
    if given and (parameters := getattr(value, "__parameters__", ())):
        return value[tuple(given[each] for each in parameters)]
    return next((argument for parameter, argument in given.items() if parameter is value), value)

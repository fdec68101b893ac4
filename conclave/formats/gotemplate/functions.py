"""The built-in functions of templates, and the declaration of functions.

A function is a Python function with annotated parameters, whose types are checked as in Go: `int`, `float`, `str`, `bool`,
`list`, `dict`, and `object` or `Any` for every value. It raises `ValueError` for invalid arguments. If its result can be many
times larger than its arguments, it calls `budget.reserve` first.

    def truncate(length: int, text: str) -> str: ...
"""

import inspect
from collections.abc import Callable, Mapping
from types import CodeType
from typing import Any, Final, NamedTuple, get_origin
from urllib.parse import quote_plus

from conclave.formats.annotations import unaliased
from conclave.formats.gotemplate.budget import reserve
from conclave.formats.gotemplate.formatting import sprint, sprintf
from conclave.formats.gotemplate.values import (
    MISSING,
    Record,
    bytes_of,
    is_equal,
    is_less,
    is_nothing,
    is_true,
    joined,
    printed,
    type_name,
)

_GO_TYPES: Final[dict[Any, str]] = {
    int: "int", float: "float64", str: "string", bool: "bool", list: "[]interface {}", dict: "map[string]interface {}",
}  # fmt: skip
_ESCAPES_HTML: Final = str.maketrans(
    {"\0": "\ufffd", '"': "&#34;", "'": "&#39;", "&": "&amp;", "<": "&lt;", ">": "&gt;"}
)
_ESCAPES_JS: Final = str.maketrans(
    {"\\": "\\\\", "'": "\\'", '"': '\\"', "<": "\\u003C", ">": "\\u003E", "&": "\\u0026", "=": "\\u003D"}
    | {chr(code): f"\\u{code:04X}" for code in range(32)}
)


class Declared(NamedTuple):
    """A function with the types of its parameters.

    Attributes:
        parameters: types in order; `Any` takes every value.
        rest: the type of further arguments; None if there are none.
        required: the number of required arguments.
    """

    call: Callable[..., Any]
    parameters: tuple[Any, ...]
    rest: Any
    required: int


_DECLARED: Final[dict[CodeType | None, Declared]] = {}
"""A cache of inspected signatures, by the function's code object.

Callers often create new closures for each rendering. These share their code object, so the cache needs no limit.
"""


def declare(functions: Mapping[str, Callable[..., Any]]) -> dict[str, Declared]:
    """Return functions by name, with the types of their parameters."""
    return {name: _declared(function) for name, function in functions.items()}


def _declared(function: Callable[..., Any]) -> Declared:
    code = getattr(function, "__code__", None)  # A callable without one, such as a `partial`, is inspected each time.
    declared = _DECLARED.get(code) or _inspected(function)
    if code is not None:
        _DECLARED[code] = declared
    # The cached entry may be that of another closure with the same code.
    return declared if declared.call is function else declared._replace(call=function)


def _inspected(function: Callable[..., Any]) -> Declared:
    fixed: list[Any] = []
    rest = None
    required = 0
    for parameter in inspect.signature(function, eval_str=True).parameters.values():
        annotation = unaliased(parameter.annotation)
        annotated = get_origin(annotation) or annotation
        kind = annotated if annotated in _GO_TYPES else Any
        if parameter.kind is parameter.VAR_POSITIONAL:
            rest = kind
        elif parameter.kind is not parameter.KEYWORD_ONLY:
            fixed.append(kind)
            if parameter.default is parameter.empty:
                required += 1
    return Declared(function, tuple(fixed), rest, required)


def fitted(value: Any, kind: Any, *, is_constant: bool) -> Any:
    """Convert an argument to a parameter's type `kind`.

    `is_constant` says that the argument is a literal in the template. As in Go, only such an integer may become a float.

    Raises:
        ValueError: it has another type.
    """
    if kind is Any:
        return None if value is MISSING else value
    if is_nothing(value):
        if kind in {list, dict}:
            return kind()
        raise ValueError(f"invalid value; expected {_GO_TYPES[kind]}")
    if kind is float and is_constant and type(value) is int:
        return float(value)
    is_bool_for_int = kind is int and type(value) is bool  # A bool is an int in Python, but not in Go.
    if isinstance(value, kind) and not is_bool_for_int:
        return value
    if kind is list and isinstance(value, tuple):
        return list(value)
    raise ValueError(f"wrong type for value; expected {_GO_TYPES[kind]}; got {type_name(value)}")


def unfit(problem: str) -> ValueError:
    """Return the error for an argument of an unusable type. Template functions raise `ValueError` even for that."""
    return ValueError(problem)


def replace(old: str, new: str, text: str) -> str:
    """Replace each `old` in a string. Not built in, but part of the functions of both the server and the agent."""
    reserve(len(text) + text.count(old) * (len(new) - len(old)))
    return text.replace(old, new)


def _equals(first: Any, *others: Any) -> bool:
    if not others:
        raise ValueError("missing argument for comparison")
    return any(is_equal(first, other) for other in others)


def _at_most(first: Any, second: Any) -> bool:
    return is_less(first, second) or is_equal(first, second)


# As in Go, `len`, `index` and `slice` count the bytes of a string, not its characters. A `Record` is a dict that stands for
# a Go struct, so it has neither a length nor keys.
def _length(value: Any) -> int:
    if isinstance(value, str):
        return len(bytes_of(value))
    if isinstance(value, (bytes, list, tuple, dict)) and not isinstance(value, Record):
        return len(value)
    raise ValueError("len of nil pointer" if is_nothing(value) else f"len of type {type_name(value)}")


def _index(value: Any, *keys: Any) -> Any:
    if is_nothing(value):
        raise ValueError("index of untyped nil")
    for key in keys:
        if is_nothing(value):
            raise ValueError("index of untyped nil")
        if isinstance(value, dict) and not isinstance(value, Record):
            if not isinstance(key, str):
                raise unfit(f"value has type {type_name(key)}; should be string")
            value = value.get(key, MISSING)
            continue
        if not isinstance(value, (list, tuple, str, bytes)):
            raise unfit(f"can't index item of type {type_name(value)}")
        if type(key) is not int:
            raise ValueError(f"cannot index slice/array with type {type_name(key)}")
        items = bytes_of(value) if isinstance(value, str) else value
        if not 0 <= key < len(items):
            raise ValueError(f"index out of range: {key}")
        value = items[key]
    return value


def _slice(value: Any, *bounds: Any) -> Any:
    if not isinstance(value, (list, tuple, str, bytes)):
        raise unfit("slice of untyped nil" if is_nothing(value) else f"can't slice item of type {type_name(value)}")
    if len(bounds) > 3:
        raise ValueError(f"too many slice indexes: {len(bounds)}")
    if len(bounds) == 3 and isinstance(value, str):
        raise ValueError("cannot 3-index slice a string")
    items = bytes_of(value) if isinstance(value, str) else value
    start = bounds[0] if bounds else 0
    end = bounds[1] if len(bounds) > 1 else len(items)
    for bound in bounds:
        if type(bound) is not int:
            raise unfit(f"cannot index slice/array with type {type_name(bound)}")
        if not 0 <= bound <= len(items):
            raise ValueError(f"index out of range: {bound}")
    if start > end:
        raise ValueError(f"invalid slice index: {start} > {end}")
    part = items[start:end]
    return part.decode(errors="replace") if isinstance(value, str) and isinstance(part, bytes) else part


def _not(value: Any) -> bool:
    return not is_true(value)


def _print(*values: Any) -> str:
    return sprint(values)


def _println(*values: Any) -> str:
    return joined(" ", map(printed, values)) + "\n"


def _printf(template: str, *values: Any) -> str:
    return sprintf(template, values)


def _shown(values: tuple[Any, ...]) -> str:
    return sprint(["<no value>" if value is None else value for value in values])


def _html(*values: Any) -> str:
    return _shown(values).translate(_ESCAPES_HTML)


def _js(*values: Any) -> str:
    return _shown(values).translate(_ESCAPES_JS)


def _urlquery(*values: Any) -> str:
    return quote_plus(_shown(values), safe="~")


LAZY: Final = frozenset({"and", "or"})
"""The functions that evaluate their arguments only until one decides the result. So `execution.py` implements them."""
BUILTINS: Final = declare(
    {
        "eq": _equals,
        "ne": lambda first, second: not is_equal(first, second),
        "lt": is_less,
        "le": _at_most,
        "gt": lambda first, second: not _at_most(first, second),
        "ge": lambda first, second: not is_less(first, second),
        "html": _html,
        "index": _index,
        "js": _js,
        "len": _length,
        "not": _not,
        "print": _print,
        "printf": _printf,
        "println": _println,
        "slice": _slice,
        "urlquery": _urlquery,
    }
)

"""Template functions on lists and maps, defaults, and the scratch pad.

`OWN` has those of consul-template, and `SPRIG` those of the Go library Sprig. A piped value is the last argument.

The template engine checks the number and the types of a call's arguments against the function's Python signature
(`formats/gotemplate/functions.py`). So the annotations here are part of the behaviour. A lambda accepts any types, and
`of_list` makes it require a list.
"""

import copy
from collections.abc import Callable
from itertools import zip_longest
from typing import Any, Final, override

from conclave.agent.templates.functions.tables import Function, Table, of_list
from conclave.formats.gotemplate.values import Receiver, Record, is_true, printed, type_name

_KINDS: Final = {Record: "struct", Receiver: "struct", dict: "map", list: "slice", str: "string", type(None): "invalid"}


class Scratch(Receiver):
    """The result of `scratch`: values that last for one rendering. Setters with an X keep an existing value."""

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}

    @override
    def methods(self) -> Table:
        values = self._values
        return {
            "Get": lambda key: values.get(key),  # noqa: PLW0108  (declares one parameter)
            "Key": lambda key: key in values,
            "Set": lambda key, value: _store(values, key, value),
            "SetX": lambda key, value: _store(values, key, values.get(key, value)),
            "MapSet": lambda name, key, value: _store(self._map(name), key, value),
            "MapSetX": lambda name, key, value: _store(self._map(name), key, self._map(name).get(key, value)),
            "MapValues": lambda name: _values(values.get(name, {})),
        }

    def _map(self, name: str) -> dict[str, Any]:
        found = self._values.setdefault(name, {})
        if isinstance(found, dict):
            return found
        raise ValueError("the value under this name is not a map")


def _store(target: dict[str, Any], key: str, value: Any) -> str:
    """Set a value, and return "", so that the call prints nothing."""
    target[key] = value
    return ""


def _is_in(items: Any, value: Any) -> bool:
    if isinstance(items, str):
        return isinstance(value, str) and value in items
    if not isinstance(items, list):
        return False
    # The types must match too, because in Python 1, 1.0 and True are equal.
    return any(type(each) is type(value) and each == value for each in items)


def _contains(verdict: Callable[[list[bool]], bool]) -> Function:
    def call(values: list[Any], items: Any) -> bool:
        return verdict([_is_in(items, value) for value in values])

    return call


def _explode(flat: dict[str, Any]) -> dict[str, Any]:
    # Turns paths into nested maps: {"a/b": 1} becomes {"a": {"b": 1}}. A path that ends in a slash only creates directories.
    tree: dict[str, Any] = {}
    for path in sorted(flat):
        *directories, name = path.split("/")
        branch = tree
        for directory in directories:
            branch = branch.setdefault(directory, {})
            if type(branch) is not dict:
                raise ValueError("a key is both a value and a directory")
        if name:
            branch[name] = flat[path]
    return tree


def _merger(*, overrides: bool) -> Function:
    def merge(target: dict[str, Any], *sources: dict[str, Any]) -> dict[str, Any]:
        for key, value in (item for source in sources for item in source.items()):
            if isinstance(value, dict) and isinstance(target.get(key), dict):
                merge(target[key], value)
            elif overrides or not is_true(target.get(key)):
                target[key] = value
        return target

    return merge


def _get(source: dict[str, Any], key: str) -> Any:
    return source.get(key, "")


def _has_key(source: dict[str, Any], key: str) -> bool:
    return key in source


def _set(target: dict[str, Any], key: str, value: Any) -> dict[str, Any]:
    target[key] = value
    return target


def _unset(target: dict[str, Any], key: str) -> dict[str, Any]:
    target.pop(key, None)
    return target


def _keys(*sources: dict[str, Any]) -> list[str]:
    return [key for source in sources for key in sorted(source)]


def _values(source: dict[str, Any]) -> list[Any]:
    return [source[key] for key in sorted(source)]


def _pick(source: dict[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value for key, value in source.items() if key in keys}


def _omit(source: dict[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value for key, value in source.items() if key not in keys}


def _pluck(key: str, *sources: dict[str, Any]) -> list[Any]:
    return [source[key] for source in sources if key in source]


def _dig(first: str, second: Any, third: Any, *rest: Any) -> Any:
    # A call is `dig KEY... DEFAULT MAP`. The three fixed parameters make the engine require that many arguments.
    arguments: list[Any] = [first, second, third, *rest]
    *keys, default, value = arguments
    for key in keys:
        if not isinstance(value, dict) or key not in value:
            return default
        value = value[key]
    return value


def _append(items: list[Any], value: Any) -> list[Any]:
    return [*items, value]


def _prepend(items: list[Any], value: Any) -> list[Any]:
    return [value, *items]


def _concat(*lists: list[Any]) -> list[Any]:
    return [each for items in lists for each in items]


def _without(items: list[Any], *values: Any) -> list[Any]:
    return [each for each in items if not _is_in(list(values), each)]


def _slice(items: list[Any], start: int = 0, end: Any = None) -> list[Any]:
    return items[start:end]


def _chunk(size: int, items: list[Any]) -> list[list[Any]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


def _dict(*keys_and_values: Any) -> dict[str, Any]:
    # Keys and values alternate. A last key without a value gets "".
    keys = keys_and_values[::2]
    values = keys_and_values[1::2]
    return dict(zip_longest(map(printed, keys), values, fillvalue=""))


def _unique(items: list[Any]) -> list[Any]:
    return [each for index, each in enumerate(items) if not _is_in(items[:index], each)]


def _ternary(if_true: Any, if_false: Any, condition: bool) -> Any:
    return if_true if condition else if_false


def _kind(value: Any) -> str:
    for kind, name in _KINDS.items():
        if isinstance(value, kind):
            return name
    return type_name(value)


def _fail(message: str) -> None:
    raise ValueError(message)


OWN: Final[Table] = {
    "contains": lambda value, items: _is_in(items, value),
    "containsAll": _contains(all),
    "containsAny": _contains(any),
    "containsNone": _contains(lambda found: not any(found)),
    "containsNotAll": _contains(lambda found: not all(found)),
    "explodeMap": _explode,
    "in": _is_in,
    "mergeMap": _merger(overrides=False),
    "mergeMapWithOverride": _merger(overrides=True),
}
SPRIG: Final[Table] = {
    "all": lambda *values: all(map(is_true, values)),
    "any": lambda *values: any(map(is_true, values)),
    "append": _append,
    "chunk": _chunk,
    "coalesce": lambda *values: next(filter(is_true, values), None),
    "compact": of_list(lambda items: list(filter(is_true, items))),
    "concat": _concat,
    "deepCopy": lambda value: copy.deepcopy(value),  # noqa: PLW0108  (declares one parameter)
    "deepEqual": lambda first, second: _is_in([first], second),  # Unlike `==`, this tells 1 from 1.0 and True.
    "default": lambda default, value=None: value if is_true(value) else default,
    "dict": _dict,
    "dig": _dig,
    "empty": lambda value: not is_true(value),
    "fail": _fail,
    "first": of_list(lambda items: items[0] if items else None),
    "get": _get,
    "has": OWN["contains"],
    "hasKey": _has_key,
    "initial": of_list(lambda items: items[:-1]),
    "keys": _keys,
    "kindIs": lambda name, value: _kind(value) == name,
    "kindOf": _kind,
    "last": of_list(lambda items: items[-1] if items else None),
    "list": lambda *values: list(values),
    "merge": OWN["mergeMap"],
    "mergeOverwrite": OWN["mergeMapWithOverride"],
    "omit": _omit,
    "pick": _pick,
    "pluck": _pluck,
    "prepend": _prepend,
    "push": _append,
    "rest": of_list(lambda items: items[1:]),
    "reverse": of_list(lambda items: items[::-1]),
    "set": _set,
    "slice": _slice,
    "ternary": _ternary,
    "tuple": lambda *values: list(values),
    "typeIs": lambda name, value: type_name(value) == name,
    "typeOf": type_name,
    "uniq": of_list(_unique),
    "unset": _unset,
    "values": _values,
    "without": _without,
}

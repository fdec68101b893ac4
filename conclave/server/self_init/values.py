"""Evaluates the values in the configuration's `initialize` blocks, whose requests set up a new cluster.

An object with the key `eval_source` is a *source*. It stands for a value from elsewhere, of the type `eval_type`:

    password = { eval_source = "env", eval_type = "string", env_var = "ADMIN_PASSWORD" }

There are two passes. `Sources.early` reads variables and files, so that a missing one is noticed before anything is
initialised. `Sources.late` evaluates the sources that depend on earlier requests: a field of such a request or of its
response, or a template. Values are often passwords, so no message contains one.
"""

import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from conclave.formats.text import TextError, decode_exactly, read_file
from conclave.sdk.connectors.usernames import account_text
from conclave.sdk.errors import InvalidRequest

_SOURCE: Final = "eval_source"
_LATER_SOURCES: Final = ("request", "response", "template")
_TYPES: Final[Mapping[str, Any]] = {
    "string": str,
    "int": int,
    "float64": float,
    "bool": bool,
    "[]string": list[str],
    "map": dict[str, Any],
    "map[string]any": dict[str, Any],
    "map[string]interface{}": dict[str, Any],
    "any": Any,
    "interface{}": Any,
}
"""The type for each value of `eval_type`. The names are Go's."""


class BadValue(ValueError):
    """A value cannot be evaluated; the message says why."""


class Sources:
    """The sources of one initialisation.

    Attributes:
        requests, responses: the earlier ones, by the name of their `initialize` block, and then by the request's name.
            The caller adds them.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        self.requests: dict[str, dict[str, Any]] = {}
        self.responses: dict[str, dict[str, Any]] = {}
        self._environment = environment
        self._files: dict[str, str] = {}  # each is read once, because it may be a pipe

    def early(self, value: Any) -> Any:
        """Return a value with the content of its variables and files. This may block.

        Raises:
            BadValue: one is missing, or a source or a type is unknown.
        """
        return _replaced(value, self._early)

    def late(self, value: Any) -> Any:
        """Return the result of `early` with the values of all other sources.

        Raises:
            BadValue: a field does not exist, or has another type.
        """
        return _replaced(value, self._late)

    def _early(self, source: dict[str, Any]) -> Any:
        kind = source[_SOURCE]
        if _text(source, "eval_type") not in _TYPES:
            raise BadValue(f"eval_type must be one of {', '.join(_TYPES)}")
        if kind == "env":
            name = _text(source, "env_var")
            if name not in self._environment and converted(source.get("require_present", False), "bool"):
                raise BadValue(f"the variable {name} is not set")
            return converted(self._environment.get(name, ""), source["eval_type"])
        if kind == "file":
            return converted(self._file(_text(source, "path")), source["eval_type"])
        if kind not in _LATER_SOURCES:
            raise BadValue(f"{_SOURCE} {kind!r} is not supported: use env, file, {', '.join(_LATER_SOURCES)}")
        return source  # It stays for `late`.

    def _file(self, path: str) -> str:
        if path not in self._files:
            try:
                self._files[path] = decode_exactly(read_file(Path(path)), path)
            except TextError as error:
                raise BadValue(str(error)) from None
        return self._files[path]

    def _late(self, source: dict[str, Any]) -> Any:
        kind = source[_SOURCE]
        return converted(self._template(source) if kind == "template" else self._field(source), source["eval_type"])

    def _template(self, source: dict[str, Any]) -> str:
        data = converted(source.get("data", {}), "map") | {"requests": self.requests, "responses": self.responses}
        try:
            # This fills a Go template, with the same functions as a template for the name of an account.
            return account_text(_text(source, "template"), data, time.time_ns(), os.urandom)
        except InvalidRequest as error:
            raise BadValue(str(error)) from None

    def _field(self, source: dict[str, Any]) -> Any:
        """Return a field of an earlier request or response. `field_selector` has the keys and indexes that lead to it."""
        kind = source[_SOURCE]
        selector = source.get("field_selector", [])
        names = [_text(source, "initialize_name"), _text(source, f"{kind}_name")]
        names += selector if isinstance(selector, list) else [selector]
        found: Any = self.requests if kind == "request" else self.responses
        try:
            for name in names:
                found = found[int(name)] if isinstance(found, list) else found[name]
        except LookupError, TypeError, ValueError:
            raise BadValue(f"no earlier {kind} has the field {'.'.join(map(str, names))}") from None
        return found


def converted(value: Any, type_name: str) -> Any:
    """Convert a value to one of the types of `eval_type`; numbers and booleans may be strings, and the reverse.

    Raises:
        BadValue: that is impossible.
    """
    if type_name == "string" and isinstance(value, bool | int | float):
        return msgspec.json.encode(value).decode()
    if type_name in ("int", "float64", "bool") and isinstance(value, str):
        value = value.strip()
    try:
        return msgspec.convert(value, _TYPES[type_name], strict=False)
    except msgspec.ValidationError:
        raise BadValue(f"a value does not have the type {type_name}") from None


def _replaced(value: Any, evaluate: Callable[[dict[str, Any]], Any]) -> Any:
    """Return a value in which each source is replaced by the result of `evaluate`, the innermost sources first."""
    if isinstance(value, list):
        return [_replaced(each, evaluate) for each in value]
    if not isinstance(value, dict):
        return value
    inner = {name: _replaced(each, evaluate) for name, each in value.items()}
    return evaluate(inner) if _SOURCE in inner else inner


def _text(source: dict[str, Any], key: str) -> str:
    text = source.get(key)
    if not isinstance(text, str) or not text:
        raise BadValue(f"a value with {_SOURCE} needs {key}")
    return text

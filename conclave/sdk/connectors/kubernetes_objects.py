"""Label selectors and RBAC rules of Kubernetes, read from the JSON or YAML text in a role.

* Keys may have any case, as for Go's JSON decoder. An unknown key is rejected: dropping it could widen a role.
* Parsing can take long, so it must not run on the event loop. Roles store the result.

Source: the API reference of Kubernetes, LabelSelector and PolicyRule; its page "Labels and Selectors".
"""

import functools
import re
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct
from msgspec.inspect import DictType, ListType, StrType, StructType, Type, type_info

from conclave.sdk.engine import Context
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.yaml_text import read_yaml

RULES_MAX: Final = 100
CACHED_TEXTS_MAX: Final = 64
_LABEL_NAME: Final = r"[A-Za-z0-9](?:[\w.-]{0,61}[A-Za-z0-9])?"
_LABEL_KEY: Final = re.compile(rf"(?:[a-z0-9.-]{{1,253}}/)?{_LABEL_NAME}", re.ASCII)
_LABEL_VALUE: Final = re.compile(rf"(?:{_LABEL_NAME})?", re.ASCII)


class _NoObject(ValueError):
    """The document is a scalar or a list."""


class Requirement(Struct, frozen=True, rename="camel"):
    """One expression of a label selector."""

    key: str
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"]
    values: list[str] = []

    def holds(self, labels: dict[str, str]) -> bool:
        """Tell whether these labels meet the requirement."""
        # Only "In" and "NotIn" have values; `read_selector` checks that. "NotIn" and "DoesNotExist" negate the test.
        is_found = (labels.get(self.key) in self.values) if self.values else (self.key in labels)
        return is_found == (self.operator in {"In", "Exists"})


class Selector(Struct, frozen=True, rename="camel"):
    """A label selector; all its parts must hold."""

    match_labels: dict[str, str] = {}
    match_expressions: list[Requirement] = []

    def matches(self, labels: dict[str, str]) -> bool:
        """Tell whether an object with these labels is selected."""
        return self.match_labels.items() <= labels.items() and all(
            each.holds(labels) for each in self.match_expressions
        )


class Rule(Struct, frozen=True, rename="camel", omit_defaults=True):
    """A rule of a Role or ClusterRole."""

    verbs: list[str]
    api_groups: list[str] = []
    resources: list[str] = []
    resource_names: list[str] = []
    non_resource_urls: list[str] = msgspec.field(default_factory=list, name="nonResourceURLs")


class Rules(Struct, frozen=True):
    """The rules of a Role or ClusterRole."""

    rules: list[Rule]


def read_selector(text: str) -> Selector:
    """Parse a label selector.

    An empty selector, `{}`, selects everything. `matchLabels:` without a value would do the same, but is usually a mistake,
    and so is rejected.

    Raises:
        ValueError: it is invalid; the message says why.
    """
    parsed = _parsed(text, Selector)
    if parsed == Selector() and None in read_yaml(text).values():
        raise ValueError("it has no label and no expression; write {} to select every namespace")
    for each in parsed.match_expressions:
        needs_values = each.operator in {"In", "NotIn"}
        if bool(each.values) != needs_values:
            raise ValueError(f"the operator {each.operator} {'takes no' if each.values else 'needs'} values")
        if not (_LABEL_KEY.fullmatch(each.key) and all(map(_LABEL_VALUE.fullmatch, each.values))):
            raise ValueError(f"the expression for {each.key[:64]!r} has an invalid label name or value")
    return parsed


def read_rules(text: str) -> Rules:
    """Parse the key `rules` of a document, which may be a whole Role.

    Raises:
        ValueError: it is invalid; the message says why.
    """
    parsed = _parsed(text, Rules, ignores_other_keys=True)
    if len(parsed.rules) > RULES_MAX:
        raise ValueError(f"it has {len(parsed.rules)} rules; the most is {RULES_MAX}")
    return parsed


def invalid_text(message: str, error: ValueError) -> InvalidRequest:
    """Return the rejection of a document: Vault's message, and the cause unless that message already says it."""
    return InvalidRequest(message if isinstance(error, _NoObject) else f"{message}: {error}")


async def stored_selector(ctx: Context, text: str) -> Selector:
    """Return the selector of a role that an older version has stored as text only.

    Raises:
        InvalidRequest: it is invalid, and so selects nothing.
    """
    return await ctx.in_thread(lambda: checked_selector(text))


def checked_selector(text: str) -> Selector:
    """Do the same as `stored_selector`, for a caller that already runs in a thread."""
    selector = _selector_or_fault(text)
    if isinstance(selector, str):
        raise InvalidRequest(f"the role's namespace selector is invalid: {selector}")
    return selector


@functools.lru_cache(CACHED_TEXTS_MAX)
def _selector_or_fault(text: str) -> Selector | str:
    # The error is returned as a text, because `lru_cache` does not remember exceptions.
    try:
        return read_selector(text)
    except ValueError as error:
        return str(error)


def _parsed[T: Struct](text: str, as_type: type[T], *, ignores_other_keys: bool = False) -> T:
    given = read_yaml(text)
    if not isinstance(given, dict):
        raise _NoObject("it is not an object")
    if ignores_other_keys:
        given = {key: value for key, value in given.items() if str(key).lower() in as_type.__struct_fields__}
    return msgspec.convert(_respelled(given, type_info(as_type)), as_type)


def _respelled(value: Any, kind: Type) -> Any:
    """Prepare parsed YAML for the strict conversion to its type.

    Keys get the case of the type's fields, and null fields are dropped. Where the type has a string, a boolean or an integer
    becomes one: `{MatchLabels: {tier: 1, live: true}}` gives `{"matchLabels": {"tier": "1", "live": "true"}}`.
    """
    match kind, value:
        case StructType(), dict():
            return _respelled_fields(value, kind)
        case ListType(), list():
            return [_respelled(each, kind.item_type) for each in value]
        case DictType(), dict():
            return {_respelled(key, kind.key_type): _respelled(each, kind.value_type) for key, each in value.items()}
        case StrType(), int():  # A `bool` is an `int`, too.
            return str(value).lower()
    return value


def _respelled_fields(given: dict[Any, Any], kind: StructType) -> dict[str, Any]:
    fields = {field.encode_name.lower(): field for field in kind.fields}
    found: dict[str, Any] = {}
    for key, value in given.items():
        field = fields.get(str(key).lower())
        if field is None:
            known = ", ".join(each.encode_name for each in kind.fields)
            raise ValueError(f"unknown key {str(key)[:64]!r}; the keys are {known}")
        if field.encode_name in found:
            raise ValueError(f"the key {field.encode_name} appears twice")
        if value is not None:
            found[field.encode_name] = _respelled(value, field.type)
    return found

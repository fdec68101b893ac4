"""Converts configuration values to the types of their fields, or raises `WrongValue` with the reason. Pure.

Numbers and booleans may be quoted ("true", "30"), as in Vault; lists may also be one string with commas. Durations have the
usual form ("90s", "768h", 30). Surrounding white space is ignored.

The fields are those of `schema.py`. A field's type chooses its conversion (`_CONVERSIONS`), except that a name that ends in
`_seconds` means a duration. Some fields have further rules by their names: see `_WITH_TEMPLATES` and `_CHECKS` at the end.
"""

import ipaddress
import re
from collections.abc import Callable, Mapping, Sequence
from types import UnionType
from typing import Annotated, Any, Final, Literal, get_args, get_origin

from msgspec import Meta, structs

from conclave.config.address_templates import TemplateError, resolve
from conclave.config.limits import limited
from conclave.config.schema import WORKERS_MAX, HeaderTable
from conclave.formats.annotations import metadata_of, unaliased
from conclave.formats.durations import NANOSECONDS, format_duration, parse_duration_ns
from conclave.formats.network.address_rules import AddressRules
from conclave.formats.redaction import redacted
from conclave.formats.text import clean_value

_TRUTHS: Final = {"true": True, "1": True, "t": True, "false": False, "0": False, "f": False}
_LEVELS: Final = {"warning": "warn", "err": "error", "notice": "info"}
"""Other names of log levels. `_choice` replaces them in any field with a fixed set of values."""
_ADDRESS: Final = re.compile(r"(\[[0-9A-Fa-f:.%]+\]|[^\s\[\]:/]*):(?P<port>\d{1,5})")
PORT_MAX: Final = 65535
_URL: Final = re.compile(r"https?://(\[[0-9A-Fa-f:.%]+\]|[^\s\[\]:/]+)(?::(?P<port>\d{1,5}))?/?")
_MODE: Final = re.compile(r"0?[0-7]{3,4}")
_STATUS: Final = re.compile(r"default|[1-5](xx|[0-9]{2})")
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_HEADER_VALUE: Final = re.compile(r"[\t\x20-\x7e\x80-\xff]*")
_OF_THE_CONNECTION: Final = frozenset(
    {"connection", "content-length", "date", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}
)
"""Headers about the transfer of a response; other values would break it."""


class WrongValue(ValueError):
    """A value is invalid for its key; the message says why, without the position."""


def is_empty(value: Any) -> bool:
    """Tell whether a value is empty, as templates write it for unset variables: `log_level = ""`."""
    return value is None or (isinstance(value, str) and not clean_value(value))


def convert(field: structs.FieldInfo, value: Any, warn: Callable[[str], None] | None = None) -> Any:
    """Convert a value to the type of its field.

    With `warn`, a value that Vault accepts but this server cannot use is replaced by the nearest usable one (`limits.py`),
    and `warn` gets a sentence about that.

    Raises:
        WrongValue: that is impossible.
    """
    kind = plain_type(field)
    converted: Any
    try:
        if get_origin(kind) is Literal:
            converted = _choice(value)
        elif field.name.endswith("_seconds"):
            converted = _seconds(value)
        else:
            converted = _CONVERSIONS[kind](value)
        if converted == 0 and _is_zero_the_default(field):
            return field.default
        if field.name in _WITH_TEMPLATES:
            converted = resolve(converted)
        if warn is not None:
            used = limited(field, meta_of(field), converted)
            if used != converted:
                warn(_replacement_warning(field, converted, used))
                if used == field.default:  # The checks below are only for configured values, not for defaults.
                    return used
                converted = used
        _check_range(field, converted)
        if field.name in _CHECKS and converted:
            _CHECKS[field.name](converted)
    except (ValueError, TemplateError) as error:
        raise WrongValue(f"{field.encode_name}: {error}") from error
    return converted


def _replacement_warning(field: structs.FieldInfo, given: Any, used: Any) -> str:
    shown_given = _shown(field, given)
    is_empty_default = used == field.default and not used
    shown_used = "the default" if is_empty_default else _shown(field, used)
    return f"{shown_given} is not supported; using {shown_used}"


def plain_type(field: structs.FieldInfo) -> Any:
    """Return the type of a field without its description, and without None."""
    kind = unaliased(field.type)
    if get_origin(kind) is Annotated:
        kind = get_args(kind)[0]
    if isinstance(kind, UnionType) and type(None) in get_args(kind):
        return next(each for each in get_args(kind) if each is not type(None))
    return kind


def meta_of(field: structs.FieldInfo) -> Meta:
    """Return the limits and the description of a field."""
    return next((meta for meta in metadata_of(field.type) if isinstance(meta, Meta)), Meta())


def options(value: Any) -> dict[str, str]:
    """Return a block of arbitrary keys as strings; numbers and booleans as they are written."""
    return {str(key): _option(each) for key, each in _joined(value).items()}


def headers(value: Any) -> HeaderTable:
    """Return tables of headers by status: names in lower case, the parts of a value joined by semicolons, as in Vault.

    Raises:
        WrongValue: a status, name or value cannot be sent.
    """
    table: dict[str, dict[str, str]] = {}
    for status, lines in _joined(value).items():
        if not _STATUS.fullmatch(status):
            raise WrongValue(f'{status!r} is not a status like "default", "2xx" or "404"')
        table[status] = {name.lower(): _header(name, parts) for name, parts in _joined(lines).items()}
    return table


def _header(name: str, value: Any) -> str:
    if not _HEADER_NAME.fullmatch(name):
        raise WrongValue(f"{name!r} is not a valid header name")
    if name.lower() in _OF_THE_CONNECTION:
        raise WrongValue(f"{name} belongs to the connection and cannot be set")
    parts = value if isinstance(value, list) else [value]
    if not all(isinstance(part, str) for part in parts):
        raise WrongValue(f'{name}: expected a list of strings, like ["DENY"]')
    text = "; ".join(part.strip() for part in parts if part.strip())
    if not _HEADER_VALUE.fullmatch(text):
        raise WrongValue(f"{name}: a header's value cannot contain line ends or characters outside Latin-1")
    return text


def _joined(value: Any) -> dict[str, Any]:
    """Return an object, or the combined objects of a JSON list."""
    if isinstance(value, list) and all(isinstance(each, dict) for each in value):
        return {key: inner for each in value for key, inner in each.items()}
    if not isinstance(value, dict):
        raise WrongValue("expected a block")
    return value


def _option(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if not isinstance(value, str | int | float):
        raise WrongValue("options must be strings")
    return str(value)


def _boolean(value: Any) -> bool:
    if isinstance(value, int):
        return bool(value)
    truth = _TRUTHS.get(clean_value(str(value)).lower()) if isinstance(value, str) else None
    if truth is None:
        raise WrongValue(f"{value!r} is neither true nor false")
    return truth


def _integer(value: Any) -> int:
    if isinstance(value, str):
        digits = clean_value(value)
        if digits.removeprefix("-").isdecimal() and len(digits) < 19:  # Up to 18 digits always fit into 64 bits.
            return int(digits)
    if isinstance(value, bool) or not isinstance(value, int):
        raise WrongValue(f"{value!r} is not a whole number")
    return value


def number(value: Any) -> float:
    """Return a number that may have a fraction."""
    try:
        return float(clean_value(str(value)))
    except ValueError:
        raise WrongValue(f"{value!r} is not a number like 0.25") from None


def _string(value: Any) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise WrongValue("expected a string")
    return clean_value(str(value))


def _strings(value: Any) -> tuple[str, ...]:
    parts = value if isinstance(value, list) else _string(value).split(",")
    texts = [_string(part) for part in parts]
    return tuple(text for text in texts if text)


def _seconds(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise WrongValue('expected a duration like "30s"')
    return parse_duration_ns(clean_value(value)) / NANOSECONDS if isinstance(value, str) else float(value)


def _choice(value: Any) -> str:
    chosen = clean_value(str(value)).lower()
    return _LEVELS.get(chosen, chosen)


def _shown(field: structs.FieldInfo, value: Any) -> str:
    if isinstance(value, tuple):
        return ", ".join(value)
    return format_duration(value) if field.name.endswith("_seconds") else redacted(str(value))


def _is_zero_the_default(field: structs.FieldInfo) -> bool:
    # A duration or size of 0 stands for the default, unless the field declares 0 as a value of its own with `ge=0`.
    return field.name.endswith(("_seconds", "_bytes")) and meta_of(field).ge != 0


def _check_range(field: structs.FieldInfo, value: Any) -> None:
    meta = meta_of(field)
    kind = plain_type(field)
    if get_origin(kind) is Literal and value not in get_args(kind):
        raise WrongValue(f"{value!r} is not one of {', '.join(filter(None, get_args(kind)))}")
    if field.name.endswith("_seconds") and value < 0:
        raise WrongValue("a duration cannot be negative")
    meets_minimum = meta.ge is None or value >= meta.ge
    meets_maximum = meta.le is None or value <= meta.le
    if meets_minimum and meets_maximum:
        return
    shown = format_duration if field.name.endswith("_seconds") else str
    if meta.ge is not None and meta.le is not None and meta.le < _UNREACHED:
        raise WrongValue(f"{shown(value)} is not between {shown(meta.ge)} and {shown(meta.le)}")
    if meta.ge is not None and value < meta.ge:
        raise WrongValue(f"{shown(value)} is less than {shown(meta.ge)}")
    raise WrongValue(f"{shown(value)} is too large")


_UNREACHED: Final = 1 << 31
"""A limit above this only rules out nonsense, and is not mentioned in messages."""


def _check_address(text: str) -> None:
    fits = _ADDRESS.fullmatch(text)
    if fits is None or int(fits["port"]) > PORT_MAX:
        raise WrongValue(f"{text!r} is not an address like 127.0.0.1:8200")


def _check_url(text: str) -> None:
    fits = _URL.fullmatch(text)
    if fits is None or int(fits["port"] or 0) > PORT_MAX:
        raise WrongValue(f"{text!r} is not a URL like https://10.0.0.1:8200")


def _check_networks(networks: Sequence[str]) -> None:
    for text in networks:
        try:
            ipaddress.ip_network(text, strict=False)
        except ValueError:
            raise WrongValue(f"{text!r} is not an address or network like 10.0.0.0/8") from None


def _check_mode(text: str) -> None:
    if not _MODE.fullmatch(text):
        raise WrongValue(f'{text!r} is not a file mode like "0660"')


def _check_workers(text: str) -> None:
    if text not in ("auto", *map(str, range(1, WORKERS_MAX + 1))):
        raise WrongValue(f'{text!r} is neither "auto" nor a number from 1 to {WORKERS_MAX}')


def _pairs(value: Any) -> dict[str, str]:
    pairs = [each.partition("=") for each in _strings(value)]
    if not all(name and text for name, _, text in pairs):
        raise WrongValue("expected NAME=VALUE, or several with commas between them")
    return {name.strip(): text.strip() for name, _, text in pairs}


_CONVERSIONS: Final[Mapping[Any, Callable[[Any], Any]]] = {
    bool: _boolean,
    int: _integer,
    float: number,
    str: _string,
    tuple[str, ...]: _strings,
    Mapping[str, str]: _pairs,
}
_WITH_TEMPLATES: Final = frozenset({"address", "cluster_address", "api_addr", "cluster_addr"})
"""The fields that may contain a template such as `{{ GetPrivateIP }}`; see `address_templates.py`."""
_CHECKS: Final[Mapping[str, Callable[[Any], object]]] = {
    "address": _check_address,
    "allowed_addresses": AddressRules,
    "cluster_address": _check_address,
    "api_addr": _check_url,
    "cluster_addr": _check_url,
    "leader_api_addr": _check_url,
    "proxy_protocol_authorized_addrs": _check_networks,
    "socket_mode": _check_mode,
    "workers": _check_workers,
    "x_forwarded_for_authorized_addrs": _check_networks,
}
"""By the field's name, in any block. Each gets the converted value unless that is empty, and may raise `ValueError`."""

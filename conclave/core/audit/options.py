"""The options of each type of audit device, and their valid values. Pure.

All options are strings. `check_options` validates those of a new device. Earlier releases stored options without these
checks, so some readers here treat an invalid value as not given.

A *declared* device comes from an `audit` block of the configuration, instead of from a client's request.

Source: Vault's pages "Audit devices", "File", "Socket" and "Syslog".
"""

import re
from collections.abc import Mapping
from typing import Final

from conclave.formats.durations import NANOSECONDS, parse_duration_ns
from conclave.sdk.errors import InvalidRequest

FILE_MODE: Final = 0o600
_READ_AND_WRITE_BITS: Final = 0o666
WRITE_SECONDS_MAX: Final = 2.0
"""How long a write may wait for a device that accepts no data, unless `write_timeout` sets another limit."""
LOG_BYTES_MIN: Final = 1 << 20
"""The lowest `max_bytes`. A smaller number was probably meant in another unit."""
FILE_OPTIONS: Final = ("file_path", "path", "max_bytes")
"""The options that name and limit a device's file. For a declared device, each node takes them from its own block."""
_COMMON: Final = frozenset({"chain", "elide_list_responses", "format", "hmac_accessor", "log_raw", "prefix"})
_BY_TYPE: Final = {
    "file": frozenset({"file_path", "max_bytes", "mode", "path", "write_timeout"}),
    "socket": frozenset({"address", "socket_type", "write_timeout"}),
    "syslog": frozenset({"facility", "tag"}),
}
_SWITCHES: Final = ("chain", "elide_list_responses", "hmac_accessor", "log_raw")
_TRUE: Final = frozenset({"1", "t", "true"})
_FALSE: Final = frozenset({"0", "f", "false"})


def check_options(kind: str, options: Mapping[str, str]) -> list[str]:
    """Check the options without opening a device; return the names that this type does not know, and so ignores.

    Raises:
        InvalidRequest: the type is unknown, or a value is invalid.
    """
    if kind not in _BY_TYPE:
        raise InvalidRequest(f'unknown backend type: "{kind}"')
    if options.get("format", "").lower() not in ("", "json", "jsonx"):
        raise InvalidRequest(f"format {options['format']!r} is not supported: use json or jsonx")
    for name in _SWITCHES:
        if options.get(name, "").lower() not in _TRUE | _FALSE | {""}:
            raise InvalidRequest(f"{name}: {options[name]!r} is neither true nor false")
    if is_switched_on(options, "chain"):
        if is_jsonx(options):
            raise InvalidRequest("chain needs the format json, not jsonx")
        if any(each in options.get("prefix", "") for each in "\r\n\ufeff"):
            raise InvalidRequest("with chain, the prefix must not contain a line break or a byte-order mark")
    if kind == "file" and options.get("max_bytes") and not bytes_max(options):
        raise InvalidRequest(f"max_bytes must be a number of bytes, and at least {LOG_BYTES_MIN}")
    # These two raise for an invalid value; their results are not needed here.
    file_mode(options)
    write_seconds_max(options)
    return sorted(set(options) - _COMMON - _BY_TYPE[kind])


def is_switched_on(options: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    """Return a boolean option; an invalid one, stored by an earlier version, counts as not given."""
    text = options.get(name, "").lower()
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    return default


def is_jsonx(options: Mapping[str, str]) -> bool:
    """Tell whether records are XML."""
    return options.get("format", "").lower() == "jsonx"


def without_file(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options that are the same on every node."""
    return {name: value for name, value in options.items() if name not in FILE_OPTIONS}


def destination(kind: str, options: Mapping[str, str]) -> str:
    """Return where a device's records go: its file, address or tag."""
    if kind == "file":
        return options.get("file_path") or options.get("path") or ""
    return options.get("address", "") if kind == "socket" else options.get("tag", "vault")


def file_mode(options: Mapping[str, str]) -> int:
    """Return the permissions of a new file: the bits of `mode` for reading and writing, or the default if it has none.

    Clients choose a part of the content, so the file must not be executable.

    Raises:
        InvalidRequest: `mode` is invalid.
    """
    text = options.get("mode", "")
    if text in ("", "0000"):
        return FILE_MODE
    try:
        mode = int(text, 8)
    except ValueError:
        raise InvalidRequest(f"mode {text!r} is not an octal number") from None
    if not 0 < mode <= 0o777:
        raise InvalidRequest(f"mode {text!r} is not a file mode")
    return (mode & _READ_AND_WRITE_BITS) or FILE_MODE


def file_seconds_max(options: Mapping[str, str]) -> float:
    """Like `write_seconds_max`, for a stored file device. Early releases stored any value, and ignored it."""
    try:
        return write_seconds_max(options)
    except InvalidRequest:
        return WRITE_SECONDS_MAX


def bytes_max(options: Mapping[str, str]) -> int:
    """Return the limit of a file and its rotations; 0 without a valid one, because earlier versions stored any option."""
    text = options.get("max_bytes", "")
    is_number = re.fullmatch(r"[0-9]{1,18}", text) is not None
    return int(text) if is_number and int(text) >= LOG_BYTES_MIN else 0


def write_seconds_max(options: Mapping[str, str]) -> float:
    """Return how long a write may wait for a device that accepts no data.

    Raises:
        InvalidRequest: `write_timeout` is not a duration above 0.
    """
    text = options.get("write_timeout", "")
    if not text:
        return WRITE_SECONDS_MAX
    try:
        seconds = parse_duration_ns(text) / NANOSECONDS
    except ValueError as error:
        raise InvalidRequest(f"write_timeout: {error}") from None
    if seconds <= 0:
        raise InvalidRequest("write_timeout must be above 0")
    return seconds

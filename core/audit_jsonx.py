"""Audit records as JSONx, the XML form of JSON. Pure.

As in Vault, a record is its members, sorted by name, without an element around them. Unlike in Vault, texts are escaped, so
that a value cannot forge a record, and each record is one line. Source: the IETF draft "JSONx, an XML Encoding for JSON".
"""

from typing import Any, Final

import msgspec

from conclave.core.bodies import decode_as_sent

_ESCAPES: Final = str.maketrans(
    dict.fromkeys(map(chr, [*range(32), 0xFFFE, 0xFFFF]), "\ufffd")  # XML cannot contain these
    | {"\t": "&#x9;", "\n": "&#xA;", "\r": "&#xD;", "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;"}
)
_SCALARS: Final = {bool: "boolean", str: "string"}


def as_jsonx(record: bytes) -> bytes:
    """Convert a record from JSON."""
    return _members(decode_as_sent(record)).encode(errors="replace")


def _members(value: dict[str, Any]) -> str:
    return "".join(_element(value[name], f' name="{name.translate(_ESCAPES)}"') for name in sorted(value))


def _element(value: Any, attribute: str = "") -> str:
    if value is None:
        return f"<json:null{attribute} />"
    if isinstance(value, dict):
        kind, content = "object", _members(value)
    elif isinstance(value, list):
        kind, content = "array", "".join(map(_element, value))
    else:
        kind = _SCALARS.get(type(value), "number")
        content = value.translate(_ESCAPES) if kind == "string" else msgspec.json.encode(value).decode()
    return f"<json:{kind}{attribute}>{content}</json:{kind}>"

"""Audit records as JSONx, the XML form of JSON. Pure.

    {"type": "request", "ttl": 60}
    <json:number name="ttl">60</json:number><json:string name="type">request</json:string>

As in Vault, a record is its members, sorted by name, without an element around them. Unlike in Vault, strings are escaped, so
that a value cannot forge a record, and each record is one line. Source: the IETF draft "JSONx, an XML Encoding for JSON".
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct, structs

from conclave.sdk.fields.bodies import decode_as_sent

_ESCAPES: Final = str.maketrans(
    dict.fromkeys(map(chr, [*range(32), 0xFFFE, 0xFFFF]), "\ufffd")  # XML cannot contain these
    | {"\t": "&#x9;", "\n": "&#xA;", "\r": "&#xD;", "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;"}
)


class Converted(Struct, frozen=True):
    """An object that was converted in advance, because that is too slow for the event loop. `members` is from `as_jsonx`."""

    members: bytes


def as_jsonx(record: Mapping[str, Any] | Struct) -> bytes:
    """Convert a record; it may contain JSON text (`Raw`), `Converted` objects, and structs that omit None."""
    return b"".join(_members(_fields(record) if isinstance(record, Struct) else record))


def _fields(value: Struct) -> dict[str, Any]:
    return {name: each for name, each in structs.asdict(value).items() if each is not None}


def _members(value: Mapping[str, Any]) -> Iterator[bytes]:
    for name in sorted(value):
        yield from _element(value[name], b' name="%b"' % _escaped(name))


def _element(value: Any, attribute: bytes = b"") -> Iterator[bytes]:
    # `attribute` is ` name="…"` for a member of an object, and empty for an item of an array.
    if isinstance(value, Raw):
        # A number with a fraction remains `Raw`, so the last branch below writes it exactly as it was sent.
        value = decode_as_sent(bytes(value))
    elif isinstance(value, Struct) and not isinstance(value, Converted):
        value = _fields(value)
    if value is None:
        yield b"<json:null%b />" % attribute
    elif isinstance(value, dict | Converted):
        yield b"<json:object%b>" % attribute
        yield from (value.members,) if isinstance(value, Converted) else _members(value)
        yield b"</json:object>"
    elif isinstance(value, list | tuple):
        yield b"<json:array%b>" % attribute
        for each in value:
            yield from _element(each)
        yield b"</json:array>"
    elif isinstance(value, str):
        yield b"<json:string%b>%b</json:string>" % (attribute, _escaped(value))
    else:
        kind = b"boolean" if isinstance(value, bool) else b"number"
        yield b"<json:%b%b>%b</json:%b>" % (kind, attribute, msgspec.json.encode(value), kind)


def _escaped(text: str) -> bytes:
    return text.translate(_ESCAPES).encode(errors="replace")

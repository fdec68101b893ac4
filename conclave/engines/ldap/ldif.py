r"""LDIF: changes of entries as text (RFC 2849).

    dn: cn=app,ou=people,dc=example
    changetype: add
    objectClass: person
    userPassword:: c2VjcmV0

A record without `changetype` adds its entry. Lines can be folded, and values can be in Base64. Values from files and URLs are
rejected, as are controls. Pure.

The LDIF of a role is a template, which puts the name of an account into several lines. In a *DN*, the distinguished name of
an entry, a comma in that name must be escaped: `dn: cn=a\,b,dc=example`. Elsewhere it must not be: `cn: a,b`. So the caller
renders the template twice, with plain and with escaped names. Lines that hold a DN are taken from the escaped text, and all
others from the plain one.
"""

import binascii
from base64 import b64decode
from collections.abc import Iterator
from itertools import zip_longest
from typing import Final, Literal, NamedTuple

from conclave.sdk.connectors.ldap_client import EntryChange, ValueChange

CHARACTERS_MAX: Final = 65_536
RECORDS_MAX: Final = 100
DN_ATTRIBUTES: Final = frozenset(
    {
        *("dn", "newrdn", "newsuperior", "distinguishedname", "member", "uniquemember", "memberof", "owner", "manager"),
        *("roleoccupant", "seealso", "secretary", "associatedname", "documentauthor", "aliasedobjectname"),
    }
)
"""Lines whose values are names of entries (RFC 4519, RFC 4524), in lower case."""
_KINDS: Final[dict[str, Literal["add", "delete", "replace", "increment"]]] = {
    "add": "add", "delete": "delete", "replace": "replace", "increment": "increment",
}  # fmt: skip
"""The kinds of a modification. The lookup gives a parsed word the literal type that `ValueChange` needs."""


class LdifError(ValueError):
    """The LDIF is invalid; the message has the line and never a value."""


class _Unfolded(NamedTuple):
    """A line with its continuations, before it is parsed."""

    number: int
    text: str  # empty for a blank line, which ends a record


class _Line(NamedTuple):
    number: int
    name: str  # as written; "-" for the end of a change
    value: bytes

    def fail(self, problem: str) -> LdifError:
        """Return an error about this line, for the caller to raise."""
        return LdifError(f"line {self.number}: {problem}")

    @property
    def key(self) -> str:
        return self.name.lower()

    @property
    def text(self) -> str:
        try:
            return self.value.decode()
        except UnicodeDecodeError:
            raise self.fail(f"the value of {self.name!r} is not UTF-8") from None


def parse_ldif(text: str, with_escaped_names: str = "") -> list[EntryChange]:
    """Return the changes in LDIF, in their order.

    Args:
        text: with or without the line `version: 1`.
        with_escaped_names: the same text with names escaped for DNs; empty: the text itself.

    Raises:
        LdifError: it is invalid, or exceeds a limit.
    """
    if len(text) > CHARACTERS_MAX:
        raise LdifError(f"the text has more than {CHARACTERS_MAX} characters")
    records = [_record(lines) for lines in _blocks(text, with_escaped_names or text)]
    if not records:
        raise LdifError("there is no entry")
    if len(records) > RECORDS_MAX:
        raise LdifError(f"there are more than {RECORDS_MAX} entries")
    return records


def _blocks(text: str, escaped: str) -> Iterator[list[_Line]]:
    """Yield the lines of each record."""
    block: list[_Line] = []
    is_first = True  # Only the first line of the text can be `version: 1`, which belongs to no record.
    for plain_line, escaped_line in zip_longest(_unfolded(text), _unfolded(escaped)):
        if plain_line is None or escaped_line is None or not _are_aligned(plain_line, escaped_line):
            raise LdifError("its lines depend on how a name is escaped")
        if not plain_line.text:
            if block:
                yield block
            block = []
            continue
        line = _line(plain_line.number, plain_line.text)
        if line.key in DN_ATTRIBUTES:
            line = _line(escaped_line.number, escaped_line.text)
        if is_first and line.key == "version":
            if line.value != b"1":
                raise line.fail("only version 1 is known")
        else:
            block.append(line)
        is_first = False
    if block:
        yield block


def _are_aligned(one: _Unfolded, other: _Unfolded) -> bool:
    """Tell whether two lines have the same number, and either both or neither are blank."""
    if one.number != other.number:
        return False
    return bool(one.text) == bool(other.text)


def _unfolded(text: str) -> Iterator[_Unfolded]:
    """Yield the logical lines, without comments. A line that starts with a space continues the one before it."""
    found: list[_Unfolded] = []
    for number, raw in enumerate(text.split("\n"), 1):
        line = raw.removesuffix("\r")
        if not line.strip():
            found.append(_Unfolded(number, ""))
        elif line.startswith(" ") and found and found[-1].text:
            previous = found.pop()
            found.append(_Unfolded(previous.number, previous.text + line.removeprefix(" ")))
        else:
            found.append(_Unfolded(number, line))
    return (each for each in found if not each.text.startswith("#"))


def _line(number: int, text: str) -> _Line:
    if text.rstrip() == "-":
        return _Line(number, "-", b"")
    name, separator, rest = text.partition(":")
    if not separator or not name or any(character.isspace() for character in name):
        raise LdifError(f"line {number}: expected a name, a colon and a value")
    if rest.startswith(":"):  # A second colon marks a value in Base64.
        try:
            return _Line(number, name, b64decode(rest[1:].strip(), validate=True))
        except binascii.Error, ValueError:
            raise LdifError(f"line {number}: the value of {name!r} is no Base64") from None
    if rest.startswith("<"):
        raise LdifError(f"line {number}: values from files and URLs are not supported")
    return _Line(number, name, rest.lstrip(" ").encode(errors="surrogateescape"))


def _record(lines: list[_Line]) -> EntryChange:
    first, *rest = lines
    if first.key != "dn":
        raise first.fail("a record begins with the line 'dn'")
    dn = first.text.strip()
    if "=" not in dn:
        raise first.fail("the value of 'dn' is no distinguished name")
    if rest and rest[0].key == "control":
        raise rest[0].fail("controls are not supported")
    kind = "add"
    if rest and rest[0].key == "changetype":
        kind = rest[0].text.strip().lower()
        rest = rest[1:]
    match kind:
        case "add":
            return EntryChange("add", dn, _values(first, rest))
        case "delete":
            if rest:
                raise rest[0].fail("nothing can follow 'changetype: delete'")
            return EntryChange("delete", dn)
        case "modify":
            return EntryChange("modify", dn, list(_modifications(first, rest)))
        case "modrdn" | "moddn":
            return _renaming(first, dn, rest)
    raise first.fail("changetype must be add, delete, modify, modrdn or moddn")


def _values(first: _Line, lines: list[_Line]) -> list[ValueChange]:
    """Return the attributes of a new entry, each once."""
    found: dict[str, ValueChange] = {}
    for line in lines:
        if line.name == "-":
            raise line.fail("'-' only stands in a modification")
        found.setdefault(line.key, ValueChange("add", line.name, [])).values.append(line.value)
    if "objectclass" not in found:
        raise first.fail("the entry has no objectClass")
    return list(found.values())


def _modifications(first: _Line, lines: list[_Line]) -> Iterator[ValueChange]:
    # A modification is a line such as `replace: mail`, then a line `mail: …` for each value, and then the line `-`, which
    # the last modification may omit. `first` is the record's line `dn`, for errors.
    if not lines:
        raise first.fail("nothing is modified")
    current: ValueChange | None = None
    for line in lines:
        if current is None:
            if line.key not in _KINDS:
                raise line.fail("a modification begins with add, delete, replace or increment")
            current = ValueChange(_KINDS[line.key], line.text.strip(), [])
        elif line.name == "-":
            yield current
            current = None
        elif line.key == current.attribute.lower():
            current.values.append(line.value)
        else:
            raise line.fail(f"expected a value of {current.attribute!r}, or '-'")
    if current is not None:
        yield current


def _renaming(first: _Line, dn: str, lines: list[_Line]) -> EntryChange:
    fields = {line.key: line.text.strip() for line in lines}
    if not fields.get("newrdn") or fields.get("deleteoldrdn", "1") not in {"0", "1"}:
        raise first.fail("a new name needs 'newrdn', and 'deleteoldrdn' with 0 or 1")
    if unknown := fields.keys() - {"newrdn", "deleteoldrdn", "newsuperior"}:
        raise first.fail(f"{min(unknown)!r} cannot stand with a new name")
    return EntryChange(
        "rename",
        dn,
        new_name=fields["newrdn"],
        keeps_old_name=fields.get("deleteoldrdn") == "0",
        new_parent=fields.get("newsuperior", ""),
    )
